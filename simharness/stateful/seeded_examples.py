"""Examples of a property by seed, for a sweep: each seed gives one example, with its faults."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import FunctionType, MappingProxyType
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st

from simharness.search import session_options
from simharness.search.coverage.goals import Goal
from simharness.search.draws._hypothesis import sampler
from simharness.search.judge_run import Example
from simharness.search.settings import choose_settings
from simharness.search.shrink.origin import Origin
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.hypothesis_loop import SearchableProperty
from simharness.stateful.machine import SimulationMachine
from simharness.stateful.machine_search import searchable_machine
from simharness.support.code_reference import reference_of
from simharness.support.errors import ArgumentError, InputError, SimharnessError
from simharness.support.interrupts import is_interrupt, runner_exceptions
from simharness.support.process_state import side_effects_limited
from simharness.support.safe_repr import describe_exception

SEPARATOR: Final = "::"
"""Separates file and class in the id of a test."""


_ATTEMPTS: Final = 100
"""So many examples of a seed may be abandoned, because a strategy rejects a draw."""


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


@contextmanager
def code_of_user(name: str, seed: int, what: str = "a strategy or rule of the property") -> Iterator[None]:
    """Turn any exception into a structured error."""
    with runner_exceptions():  # a sweep cannot skip, even if pytest has started it
        try:
            with side_effects_limited():
                yield
        except BaseException as error:  # `SystemExit` included: a rule must not end the command
            if isinstance(error, SimharnessError) or is_interrupt(error):
                raise
            rule = f"{what} raised {describe_exception(error)}"
            raise ArgumentError(f"{name}, seed {seed}", rule) from error


class SeededExamples:
    """The examples of a property, by seed."""

    def __init__(self, name: str, machine: type[SimulationMachine]) -> None:
        self.name, self.test = name, searchable_machine(machine)
        self._sample = sampler(_examples(self.test))

    def example(self, seed: int) -> DrawnExample:
        """Run an example and return it, with the faults that the rules of the property have injected.

        Raises:
            InputError: If the strategies of the property reject everything, or one of them raises an error.
        """
        for attempt in range(_ATTEMPTS):
            with code_of_user(self.name, seed):
                for example in self._sample(f"{seed} {attempt}"):
                    return example
        raise ArgumentError(
            f"{self.name}.scenarios", f"gave no example in {_ATTEMPTS} attempts; a filter or `assume` rejects all"
        )


def _examples(test: SearchableProperty) -> st.SearchStrategy[DrawnExample]:
    """Return the examples of a test, without a verdict. Each one runs while it is drawn."""
    kept: list[DrawnExample] = []

    def keep(example: Example, origin: Callable[[], Origin]) -> None:
        kept.append(DrawnExample(example.run.scenario, example.limits, ran=example, origin=origin))

    run_example = test.runner(keep, choose_settings(test.settings, session_options.current().options))

    @st.composite
    def examples(draw: st.DrawFn) -> DrawnExample:
        try:
            run_example(draw(st.data()))
        except BaseException as error:  # the error that has ended a failing example propagates, after it was kept
            if not kept or is_interrupt(error):
                raise
        return kept.pop()

    return examples()


def examples_of(target: str, test: Any) -> SeededExamples:
    """Return the examples of the object that a test id names.

    Raises:
        InputError: If it names no property.
    """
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
    """Return a strategy for a property's complete scenarios, including its rules' faults. Use it with `@given`.

    Example:
        >>> @given(sim.strategies.scenarios(Store))
        ... def test_a_run_is_deterministic(scenario):
        ...     assert sim.simulate(scenario).digest == sim.simulate(scenario).digest
    """
    return _examples(searchable_machine(machine)).map(lambda example: example.scenario)
