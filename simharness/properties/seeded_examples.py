"""Examples of a property by seed, for a sweep: each seed gives one example, with its faults."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from types import FunctionType, MappingProxyType
from typing import Any, ClassVar, Final, NamedTuple

from hypothesis import assume
from hypothesis import strategies as st
from hypothesis.stateful import invariant

from simharness.model.code_reference import load_reference, reference_of
from simharness.model.errors import InputError, SimharnessError
from simharness.model.execution import RUNAWAY, Limits
from simharness.model.process import side_effects_limited
from simharness.model.safe_repr import describe_exception
from simharness.model.scenario import Scenario
from simharness.properties._hypothesis import example_runner, sampler
from simharness.properties.judge_run import Example
from simharness.properties.machine import SimulationMachine, machine_settings
from simharness.shrink.origin import Origin

SEPARATOR: Final = "::"
"""Separates file and class in the id of a test."""


_ATTEMPTS: Final = 100
"""So many examples of a seed may be abandoned, because a strategy rejects a draw."""


class DrawnExample(NamedTuple):
    """A scenario of a sweep."""

    scenario: Scenario
    limits: Limits = RUNAWAY
    goals: Mapping[str, bool] = MappingProxyType({})
    """The goals of its property, if it has not run yet."""
    ran: Example | None = None
    """Its run, if it had to run to be drawn."""
    failed_assert: BaseException | None = None
    """The error of an `assert` in a rule or invariant of the property."""
    origin: Callable[[], Origin] = Origin
    """Returns what could have been drawn instead. Only a failing example needs it."""


def _assert_errors() -> tuple[type[BaseException], ...]:
    import pytest  # noqa: PLC0415  # slow to import, and needed only after an exception

    return AssertionError, pytest.fail.Exception


@contextmanager
def _code_of_user(name: str, seed: int) -> Iterator[None]:
    """Turn any exception into a structured error."""
    try:
        with side_effects_limited():
            yield
    except (SimharnessError, KeyboardInterrupt):
        raise
    except BaseException as error:  # `SystemExit` included: a rule must not end the command
        rule = f"a strategy or rule of the property raised {describe_exception(error)}"
        raise InputError(file=name, field=f"seed {seed}", rule=rule) from error


class _ExampleEndedError(Exception):
    """Ends an example whose run was aborted. Its scenario is known."""


class SeededExamples:
    """The examples of a property, by seed."""

    def __init__(self, name: str, machine: type[SimulationMachine]) -> None:
        self.name, self.machine, self._sample = name, machine, sampler(_examples(machine))

    def example(self, seed: int) -> DrawnExample:
        """Run an example and return it, with the faults that the rules of the property have injected.

        Raises:
            InputError: If the strategies of the property reject everything, or its code raises an error that is no `assert`.
        """
        for attempt in range(_ATTEMPTS):
            with _code_of_user(self.name, seed):
                for example in self._sample(f"{seed} {attempt}"):
                    return example
        raise InputError(
            file=self.name,
            field="scenarios",
            rule=f"gave no example in {_ATTEMPTS} attempts; a filter rejects all, or an override of `teardown` lacks `super()`",
        )


def _examples(machine: type[SimulationMachine]) -> st.SearchStrategy[DrawnExample]:
    """Return the examples of a property, without a verdict. Each one runs while it is drawn."""
    recorder: Any = type(machine.__name__, (machine, _Recorder), {"name": machine.name})
    run_example = example_runner(recorder, machine_settings(machine))

    @st.composite
    def examples(draw: st.DrawFn) -> DrawnExample:
        recorder.latest = None
        try:
            with suppress(_ExampleEndedError):
                run_example(draw(st.data()))
        except _assert_errors() as error:
            if not hasattr(recorder.latest, "run"):
                raise
            return (recorder.latest.kept or recorder.latest.so_far())._replace(failed_assert=error)  # type: ignore[no-any-return]  # a `_Recorder`
        assume(recorder.latest.kept is not None)
        return recorder.latest.kept  # type: ignore[no-any-return]  # a `_Recorder`

    return examples()


class _Recorder(SimulationMachine):
    """Keeps the scenario of each example."""

    latest: ClassVar["_Recorder | None"]
    kept: DrawnExample | None = None

    def __init__(self) -> None:
        super().__init__()
        type(self).latest = self

    @invariant()
    def assertions_hold(self) -> None:
        """Judge nothing."""

    def so_far(self) -> DrawnExample:
        """Return the example until now."""
        return DrawnExample(self.run.scenario(self.name), self._limits, origin=self.origin)

    def _judge(self, example: Example) -> None:
        """Keep the example. An aborted one has no further steps."""
        self._concluded = True
        self.kept = DrawnExample(example.run.scenario, self._limits, ran=example, origin=self.origin)
        if example.run.abort is not None:
            raise _ExampleEndedError


def examples_of(target: str) -> SeededExamples:
    """Return the examples of a test id such as `tests/test_store.py::TestStore`.

    Raises:
        InputError: If it names no property.
    """
    test = load_reference(target.replace(SEPARATOR, ":", 1).partition(SEPARATOR)[0])
    machine = getattr(test, "machine", test)
    if not (isinstance(machine, type) and issubclass(machine, SimulationMachine)):
        raise InputError(
            file=target, field="TARGET", rule="is no property; name a test class such as TestX = X.TestCase"
        )
    for claim in machine.assertions:
        if isinstance(claim, FunctionType):
            try:
                reference_of(claim)
            except TypeError as error:
                raise InputError(file=target, field="assertions", rule=str(error)) from None
    return SeededExamples(target, machine)


def scenarios(machine: type[SimulationMachine]) -> st.SearchStrategy[Scenario]:
    """Return complete scenarios of a property, with the faults of its rules, for a test with `@given`.

    Example:
        >>> @given(sim.scenarios(LeaseIsExclusive))
        ... def test_few_events(scenario):
        ...     assert len(sim.simulate(scenario).trace.events) < 1_000
    """
    return _examples(machine).map(lambda example: example.scenario)
