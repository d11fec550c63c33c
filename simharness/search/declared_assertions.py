"""Turns the `assertions` of a property into those of one scenario."""

from collections.abc import Callable
from types import FunctionType

import msgspec

from simharness.simulator.checks.named_check import with_parameters
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.checks import CheckResult
from simharness.simulator.scenario_files.default_assertions import default_assertions

Declared = AssertionTemplate | Assertion | Callable[..., CheckResult]
"""The items that a property may declare: templates, assertions as in a scenario, and checks."""


def bound(declared: tuple[Declared, ...], facts: Facts) -> tuple[Assertion, ...]:
    """Return the assertions that the declarations create from these facts, in declared order; then the default ones."""
    assertions: list[Assertion] = []
    for item in with_named_checks(declared):
        assertions += item(facts) if isinstance(item, AssertionTemplate) else [item]
    return *assertions, *default_assertions(facts.scenario.peers, assertions)


def with_named_checks(declared: tuple[Declared, ...]) -> tuple[AssertionTemplate | Assertion, ...]:
    """Return the declarations with a reference in place of each function. It is slow to find one."""
    return tuple([with_parameters(item) if isinstance(item, FunctionType) else item for item in declared])  # type: ignore[misc]  # the others are no functions


def deadline_ns(assertion: Assertion) -> int:
    """Return the latest time in the assertion, or 0 if it has none. A run must last at least that long (§8.2)."""
    given: dict[str, int | None] = msgspec.structs.asdict(assertion)
    after = given.get("after_ns", given.get("from_ns")) or 0
    named = (given.get("at_ns"), given.get("window_start_ns"), given.get("window_end_ns"))
    return max(after + (given.get("within_ns") or 0), *(instant or 0 for instant in named))
