"""Examples of a property by seed, for a sweep: each seed gives one example, with its faults."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from types import FunctionType, MappingProxyType
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st

from simharness.draws._hypothesis import sampler
from simharness.model.code_reference import load_reference, reference_of
from simharness.model.errors import ArgumentError, InputError, SimharnessError
from simharness.model.execution import DEFAULT_LIMITS, Limits
from simharness.model.interrupts import is_interrupt, runner_exceptions
from simharness.model.process import side_effects_limited
from simharness.model.safe_repr import describe_exception
from simharness.model.scenario import Scenario
from simharness.properties.machine import SimulationMachine
from simharness.properties.machine_search import searchable_machine
from simharness.search import session_options
from simharness.search.goals import Goal
from simharness.search.judge_run import Example
from simharness.search.loop import Keep, Searchable
from simharness.search.settings import choose_settings
from simharness.shrink.origin import Origin

SEPARATOR: Final = "::"
"""Separates file and class in the id of a test."""


_ATTEMPTS: Final = 100
"""So many examples of a seed may be abandoned, because a strategy rejects a draw."""
_PLANNED_ATTEMPTS: Final = 10
"""The later ones have no plan. Its faults may be the reason why `assume` rejects an example."""


class DrawnExample(NamedTuple):
    """A scenario of a sweep."""

    scenario: Scenario
    limits: Limits = DEFAULT_LIMITS
    goals: Mapping[Goal, bool] = MappingProxyType({})
    """The goals of its property, if it has not run yet."""
    ran: Example | None = None
    """Its run, if it had to run to be drawn."""
    origin: Callable[[], Origin] = Origin
    """Returns what could have been drawn instead. Only a failing example needs it."""
    findings: str = ""
    """For the `Rounds` of its sweep, if it has followed a plan."""


@contextmanager
def _code_of_user(name: str, seed: int) -> Iterator[None]:
    """Turn any exception into a structured error."""
    with runner_exceptions():  # a sweep cannot skip, even if pytest has started it
        try:
            with side_effects_limited():
                yield
        except BaseException as error:  # `SystemExit` included: a rule must not end the command
            if isinstance(error, SimharnessError) or is_interrupt(error):
                raise
            rule = f"a strategy or rule of the property raised {describe_exception(error)}"
            raise ArgumentError(f"{name}, seed {seed}", rule) from error


class SeededExamples:
    """The examples of a test, by seed. The test is a subclass of `SimulationMachine`, or a function with `@sim.test`."""

    def __init__(self, name: str, test: Any) -> None:
        self.name = name
        self.test: Searchable = searchable_machine(test) if isinstance(test, type) else test.searchable()
        self._sample = sampler(_examples(self.test))

    def example(self, seed: int, plan: str = "") -> DrawnExample:
        """Run an example and return it, with the faults that the rules of the property have injected, or those of a plan.

        Raises:
            InputError: If the strategies of the property reject everything, or one of them raises an error.
        """
        planned = sampler(_examples(self.test, plan)) if plan else self._sample
        for attempt in range(_ATTEMPTS):
            sample = planned if attempt < _PLANNED_ATTEMPTS else self._sample
            with _code_of_user(self.name, seed):
                for example in sample(f"{seed} {attempt}"):
                    return example
        raise ArgumentError(
            f"{self.name}.scenarios", f"gave no example in {_ATTEMPTS} attempts; a filter or `assume` rejects all"
        )


def _examples(test: Searchable, plan: str = "") -> st.SearchStrategy[DrawnExample]:
    """Return the examples of a test, without a verdict. Each one runs while it is drawn."""
    kept: list[DrawnExample] = []

    def keep(findings: str, example: Example, origin: Callable[[], Origin]) -> None:
        kept.append(DrawnExample(example.run.scenario, example.limits, ran=example, origin=origin, findings=findings))

    def keep_with(findings: str) -> Keep:
        return partial(keep, findings)

    if plan and test.planning is not None:
        run_example = test.planning.runner(plan, keep_with)
    else:
        run_example = test.runner(keep_with(""), choose_settings(test.settings, session_options.current().options))

    @st.composite
    def examples(draw: st.DrawFn) -> DrawnExample:
        try:
            run_example(draw(st.data()))
        except BaseException as error:  # the error that has ended a failing example propagates, after it was kept
            if not kept or is_interrupt(error):
                raise
        return kept.pop()

    return examples()


def examples_of(target: str) -> SeededExamples:
    """Return the examples of a test id such as `tests/test_store.py::StoreKeepsWrites`.

    Raises:
        InputError: If it names no property.
    """
    test = load_reference(target.replace(SEPARATOR, ":", 1).partition(SEPARATOR)[0])
    if hasattr(test, "service_test"):
        return SeededExamples(target, test)
    machine = getattr(test, "machine", test)
    if not (isinstance(machine, type) and issubclass(machine, SimulationMachine)):
        raise InputError(
            file=target,
            field="TARGET",
            rule="is not a property; name a subclass of SimulationMachine, or a function with `@sim.test`",
        )
    for claim in machine.assertions:
        if isinstance(claim, FunctionType):
            try:
                reference_of(claim)
            except TypeError as error:
                raise ArgumentError(f"{target}.assertions", str(error)) from None
    return SeededExamples(target, machine)


def scenarios(machine: type[SimulationMachine]) -> st.SearchStrategy[Scenario]:
    """Return a strategy for complete scenarios of a property, with the faults of its rules. Use it with `@given`.

    Example:
        >>> @given(sim.scenarios(Store))
        ... def test_a_run_is_deterministic(scenario):
        ...     assert sim.simulate(scenario).digest == sim.simulate(scenario).digest
    """
    return _examples(searchable_machine(machine)).map(lambda example: example.scenario)
