"""Turn the `assertions` attribute of a property into the concrete assertions of a scenario.

A property may declare plain assertions, check functions and templates. A template builds its
assertions from `Facts` about one example, such as its peers, faults and end time. `Simulation` and
the shrinker therefore call `bind_assertions` again whenever those facts change.
"""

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


def bind_assertions(declared: tuple[Declared, ...], facts: Facts) -> tuple[Assertion, ...]:
    """Bind the declarations to `facts`. Return their assertions in order, followed by the default assertions."""
    assertions: list[Assertion] = []
    for item in with_named_checks(declared):
        if isinstance(item, AssertionTemplate):
            assertions.extend(item(facts))
        else:
            assertions.append(item)
    return *assertions, *default_assertions(facts.scenario.peers, assertions)


def with_named_checks(declared: tuple[Declared, ...]) -> tuple[AssertionTemplate | Assertion, ...]:
    """Replace each check function with an assertion that refers to it by name.

    Looking up the name is slow, so do this once before calling `bind_assertions` repeatedly.
    """
    return tuple([with_parameters(item) if isinstance(item, FunctionType) else item for item in declared])  # type: ignore[misc]  # mypy cannot tell that no callable remains


def deadline_ns(assertion: Assertion) -> int:
    """Return the latest time in the assertion, or 0 if it has none. A run must last at least that long (§8.2)."""
    # Assertion types share these field names, but each has only some of them.
    fields = {name: value or 0 for name, value in msgspec.structs.asdict(assertion).items() if name.endswith("_ns")}
    start_ns = fields.get("after_ns", fields.get("from_ns", 0))
    times_ns: list[int] = [fields.get(name, 0) for name in ("at_ns", "window_start_ns", "window_end_ns")]
    times_ns.append(start_ns + fields.get("within_ns", 0))
    return max(times_ns)
