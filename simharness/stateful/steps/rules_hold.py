"""`RulesHold`: the assertion of a scenario file that runs saved steps again."""

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from simharness.search.example.saved_step import SavedStep, parse_step
from simharness.search.example.step import (
    TEARDOWN,
    ErrorSignature,
    Replayed,
    Step,
    StepError,
)
from simharness.simulator.checks.checker import Checker, whole_stream
from simharness.simulator.scenario.assertions import ReplayingAssertion
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.steps.replay import replay
from simharness.support.code_reference import load_reference, reference_of
from simharness.support.errors import InputError
from simharness.support.process_state import side_effects_limited
from simharness.support.safe_repr import describe_exception, responsible_frame, shown

_MUTATION: Final = re.compile(r"(\d{1,20}): (\w+)")
_LOCAL: Final[dict[str, Callable[[], Any]]] = {}
"""The machines that no import can find, such as those of a test function, by a reference with `<`."""


def reference_to(factory: partial[Any]) -> str:
    """Return the name under which a scenario finds a machine: a class with the arguments of its constructor."""
    cls: Any = factory.func
    if getattr(sys.modules.get(cls.__module__), cls.__qualname__, None) is cls and not (
        factory.args or factory.keywords
    ):
        return reference_of(factory.func)
    reference = f"{cls.__module__}:<local>.{cls.__name__}"
    _LOCAL[reference] = factory
    return reference


def _line_of(mutation: Mutation) -> str:
    return f"{mutation.at_ns}: {kind_of(mutation)}"


def _replay_in(
    scenario: Scenario, factory: Callable[[], Any], steps: Sequence[Step | SavedStep], injected: Iterable[str]
) -> Replayed:
    """Run steps in a scenario that has the mutations which they once injected. They inject those again."""
    mutations = list(scenario.mutations)
    for line in injected:
        alike = [index for index, item in enumerate(mutations) if _line_of(item) == line]
        if alike:
            del mutations[alike[-1]]  # a step comes after the faults of its instant
    with side_effects_limited():
        return replay(factory, replace(scenario, mutations=tuple(mutations)), steps)


def with_rules_hold(
    scenario: Scenario, factory: partial[Any], steps: Sequence[Step], injected: Sequence[Mutation], error: StepError
) -> Scenario:
    """Return the scenario of an example whose step has failed in a search, with `RulesHold` as its only assertion."""
    with_values = _replay_in(scenario, factory, steps, map(_line_of, injected)).steps
    return replace(scenario, assertions=(RulesHold.of(reference_to(factory), with_values, injected, error),))


class RulesHold(ReplayingAssertion, frozen=True, kw_only=True, tag="rules_hold"):
    """The rules and invariants of `machine` raise no exception in these steps.

    A failing property writes this assertion. The steps run again under the faults of the scenario, without a search.
    """

    machine: str
    """The subclass of `SimulationMachine`, as `module:Class`."""
    steps: tuple[str, ...]
    """For each step its time in ns, and its code with the values that it has drawn."""
    injected: tuple[str, ...] | None = None
    """The time and the kind of each mutation of the scenario that the steps have injected. They inject it again."""
    error: str | None = None
    """The exception with which the steps once failed."""

    @classmethod
    def of(cls, machine: str, steps: Sequence[Step], injected: Sequence[Mutation], error: StepError) -> "RulesHold":
        """Return the assertion of steps that have failed. They come from a replay, which has found their values."""
        mutations = tuple(map(_line_of, injected))
        lines = tuple([str(step.saved) for step in steps])
        return cls(machine=machine, steps=lines, injected=mutations or None, error=str(error.signature))

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Yield the lines that have another form than a property writes."""
        del complete
        for field, read in (("steps", parse_step), ("injected", _MUTATION.fullmatch)):
            for index, line in enumerate(values.get(field, ())):
                if read(line) is None:
                    yield f"{field}[{index}]", f"{shown(line)} is damaged; let the property write the file again"

    def code_references(self) -> tuple[str, ...]:
        """Return the machine."""
        return (self.machine,)

    def checker(self, scenario: Scenario) -> Checker:
        """Return the checker."""
        return _StepsChecker(self, scenario)

    def injects(self, mutation: Mutation) -> bool:
        """Tell whether a step has injected a mutation of this kind at this time."""
        return _line_of(mutation) in (self.injected or ())

    def rewritten(self, scenario: Scenario) -> Scenario:
        """Return the file that the property would write for these steps under these faults. It is unchanged if they pass."""
        result = self.replayed(scenario)
        if result.error is None:
            return scenario
        claim = self.of(self.machine, result.steps, result.injected, result.error)
        claims = tuple([claim if other == self else other for other in scenario.assertions])
        return replace(result.scenario, assertions=claims)

    def replayed(self, scenario: Scenario) -> Replayed:
        """Run the steps under the faults of a scenario.

        Raises:
            InputError: If the machine cannot be loaded.
        """
        steps = [step for line in self.steps if (step := parse_step(line)) is not None]
        return _replay_in(scenario, self._factory(), steps, self.injected or ())

    def _factory(self) -> Callable[[], Any]:
        reference = self.machine
        if reference in _LOCAL:
            return _LOCAL[reference]
        if "<" in reference:
            rule = (
                "only its own test can build this property. Define it at the top level of a module, without arguments"
            )
            raise InputError(file=reference, field="machine", rule=rule)
        machine = load_reference(reference, field="machine")
        # A file from an unknown source must not call other code.
        if not (isinstance(machine, type) and getattr(machine, "_is_property", False)):
            raise InputError(file=reference, field="machine", rule="is not a subclass of SimulationMachine")
        return machine


class _StepsChecker(Checker):
    """Repeats the steps when the run is over, in a run of their own: after a fix they may give other commands than the file has."""

    def __init__(self, assertion: RulesHold, scenario: Scenario) -> None:
        super().__init__()
        self._assertion, self._scenario = assertion, scenario

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        del cut
        result = self._assertion.replayed(self._scenario)
        once = ErrorSignature.parse(self._assertion.error) if self._assertion.error else None
        if result.error is not None:
            function, error = result.error
            code = f": {frame.line}" if (frame := responsible_frame(error)) and frame.line else ""
            self.note = f"{function} raised {describe_exception(error)}{code}"
            last = result.steps[-1]
            # `data.draw` often picks from the model, which a fix may change. A saved key then raises a `KeyError` in correct code.
            if once and once.exception != result.error.signature.exception and last.saved and last.saved.draws:
                self.note += "; it once failed in another way, and the values that it drew then may no longer fit"
                self.conclude("Inconclusive")
            else:
                self.conclude("Fail", whole_stream(min(end_ns, last.end_ns)))
            return
        function = once.function if once else TEARDOWN
        if not result.left_out and function not in (TEARDOWN, *result.functions):
            self.note = (
                f"{function} once failed, but is no longer a rule or an invariant. If it has a new name, edit `error`"
            )
            self.conclude("Inconclusive")
            return
        differs = not set(result.injected).issubset(self._scenario.mutations)
        self.note = result.left_out or ("the steps no longer give the commands in the file" if differs else "")
        self.conclude("Inconclusive" if result.left_out else "Pass")
