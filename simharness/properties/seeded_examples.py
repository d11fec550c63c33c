"""Examples of a property by seed, for a sweep: each seed gives one example, with its faults."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from hashlib import shake_256
from inspect import signature
from types import FunctionType, MappingProxyType
from typing import Any, ClassVar, Final, NamedTuple

from hypothesis import HealthCheck, given, settings
from hypothesis.stateful import INVARIANT_MARKER, get_state_machine_test, invariant
from hypothesis.strategies import data, just

from simharness.model.code_reference import load_reference, reference_of
from simharness.model.errors import InputError, SimharnessError
from simharness.model.execution import RUNAWAY, Limits
from simharness.model.process import side_effects_limited
from simharness.model.safe_repr import describe_exception
from simharness.model.scenario import Scenario
from simharness.properties.judge_run import Example
from simharness.properties.machine import SimulationMachine, limits_of, machine_settings
from simharness.properties.origins import origin_of_seed
from simharness.properties.space_property import SpaceMachine
from simharness.properties.spaces import Space, template_facts
from simharness.properties.vacuity import goals_of_templates
from simharness.shrink.origin import Origin

SEPARATOR: Final = "::"
"""Separates file and class in the id of a test."""


_ATTEMPTS: Final = 100
"""So many examples of a seed may be abandoned, because a strategy rejects a draw."""
_BYTES: Final = 1 << 16
"""More than Hypothesis lets one example draw."""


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


class SpaceExamples:
    """The examples of a space."""

    def __init__(self, space: Space, limits: Limits) -> None:
        self.name, self._space, self._limits = space.name, space, limits

    def example(self, seed: int) -> DrawnExample:
        """Return an example. All its numbers are drawn before the run."""
        with _code_of_user(self.name, seed):
            scenario = self._space.scenario(seed)
            goals = goals_of_templates(self._space.assertions, template_facts(scenario))
            return DrawnExample(scenario, self._limits, goals, origin=partial(origin_of_seed, self._space, seed))


class _ExampleEndedError(Exception):
    """Ends an example whose run was aborted. Its scenario is known."""


class SeededExamples:
    """The examples of a property, by seed."""

    def __init__(self, name: str, machine: type[SimulationMachine]) -> None:
        self.name, self._machine = name, machine

    def example(self, seed: int) -> DrawnExample:
        """Run an example and return it, with the faults that the rules of the property have injected.

        Raises:
            InputError: If the strategies of the property reject everything, or its code raises an error that is no `assert`.
        """
        recorder = self._recorder
        for attempt in range(_ATTEMPTS):
            recorder.begun = recorder.found = None
            with _code_of_user(self.name, seed), suppress(_ExampleEndedError):
                try:
                    self._run(shake_256(f"{seed} {attempt}".encode()).digest(_BYTES))
                except _assert_errors() as error:
                    if not hasattr(recorder.begun, "run"):
                        raise
                    return (recorder.found or recorder.begun.so_far())._replace(failed_assert=error)  # type: ignore[no-any-return]
            if recorder.found is not None:
                return recorder.found  # type: ignore[no-any-return]
        raise InputError(
            file=self.name,
            field="scenarios",
            rule=f"gave no example in {_ATTEMPTS} attempts; a filter rejects all, or an override of `teardown` lacks `super()`",
        )

    @cached_property
    def _run(self) -> Callable[[bytes], object]:
        """Runs the example whose draws are these bytes. The search of Hypothesis would first run the simplest one."""
        chosen = settings(machine_settings(self._machine), database=None, suppress_health_check=list(HealthCheck))
        test: Any = get_state_machine_test(self._recorder, settings=chosen)
        if signature(test).parameters:  # in older versions of Hypothesis it takes the class of the machine
            test = chosen(given(just(self._recorder), data())(test.hypothesis.inner_test))
        return test.hypothesis.fuzz_one_input  # type: ignore[no-any-return]

    @cached_property
    def _recorder(self) -> Any:
        """A variant of the property that keeps the scenarios and judges nothing."""
        return type(self._machine.__name__, (self._machine, _Recorder), {"name": self._machine.name})


class _Recorder(SimulationMachine):
    """Keeps the scenario of each example."""

    begun: ClassVar["_Recorder | None"]
    found: ClassVar[DrawnExample | None]

    def __init__(self) -> None:
        super().__init__()
        type(self).begun = self

    @invariant()
    def assertions_hold(self) -> None:
        """Judge nothing."""

    def so_far(self) -> DrawnExample:
        """Return the example until now."""
        return DrawnExample(self.run.scenario(self.name), self._limits, origin=self.origin)

    def _judge(self, example: Example) -> None:
        """Keep the example. An aborted one has no further steps."""
        self._concluded = True
        type(self).found = DrawnExample(example.run.scenario, self._limits, ran=example, origin=self.origin)
        if example.run.abort is not None:
            raise _ExampleEndedError


def examples_of(target: str) -> SeededExamples | SpaceExamples:
    """Return the examples of a test id such as `tests/test_store.py::TestStore`.

    Raises:
        InputError: If it names no property.
    """
    test = load_reference(target.replace(SEPARATOR, ":", 1).partition(SEPARATOR)[0])
    machine = getattr(test, "machine", test)
    if not (isinstance(machine, type) and issubclass(machine, SimulationMachine)):
        raise InputError(
            file=target, field="SPACE", rule="is no property; name a test class such as TestX = X.TestCase"
        )
    for claim in machine.assertions:
        if isinstance(claim, FunctionType):
            try:
                reference_of(claim)
            except TypeError as error:
                raise InputError(file=target, field="assertions", rule=str(error)) from None
    return examples_of_machine(target, machine)


def examples_of_machine(name: str, machine: type[SimulationMachine]) -> SeededExamples | SpaceExamples:
    """Return the examples of a property. A space needs no machine, unless the user added invariants."""
    members = [getattr(machine, member, None) for member in dir(machine)]
    invariants = [member for member in members if hasattr(member, INVARIANT_MARKER)]
    if issubclass(machine, SpaceMachine) and invariants == [SimulationMachine.assertions_hold]:
        return SpaceExamples(machine.space, limits_of(machine))
    return SeededExamples(name, machine)
