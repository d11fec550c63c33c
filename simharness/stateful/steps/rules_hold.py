"""`RulesHold`, the assertion that lets a scenario file reproduce a failure in a user's rule.

An `assert` in a rule or invariant is Python code, which a scenario file cannot contain. The file
therefore names the machine class and lists its *steps*: the calls of its rules, with their
arguments. Checking the assertion replays those steps under the file's faults.

The verdict is Fail if a step raises an exception, and Pass if all steps run as saved. It is
Inconclusive if the property has changed so that the steps no longer test the original failure.
"""

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import convert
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
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.assertions import ReplayingAssertion
from simharness.simulator.scenario.faults.custom import UnloadedFault
from simharness.simulator.scenario.mutations import Mutation, as_table, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.steps.replay import replay
from simharness.support.code_reference import load_reference, reference_of
from simharness.support.errors import ArgumentError, InputError
from simharness.support.process_state import side_effects_limited
from simharness.support.safe_repr import describe_exception, failed_statement, shown

_REWRITE: Final = "Run the property again, and let it write a new file"
_INJECTED_LINE: Final = re.compile(r"(\d{1,20}): (\S.*)")
_LOCAL_FACTORIES: Final[dict[str, Callable[[], Any]]] = {}
"""The machines that cannot be imported, such as classes inside a test, by reference."""


def reference_to(machine: type[Any]) -> str:
    """Return the name by which a scenario file refers to a machine.

    An importable class is `module:Class`. Any other class is registered under a name that only
    works in this process.
    """
    if getattr(sys.modules.get(machine.__module__), machine.__qualname__, None) is machine:
        return reference_of(machine)
    reference = f"{machine.__module__}:<local>.{machine.__name__}"
    _LOCAL_FACTORIES[reference] = machine
    return reference


def _injected_line(mutation: Mutation) -> str:
    return f"{mutation.at_ns}: {kind_of(mutation)}"


def _replay_in(
    scenario: Scenario, factory: Callable[[], Any], steps: Sequence[Step | SavedStep], injected: Iterable[str]
) -> Replayed:
    """Replay steps, after removing the mutations that they are about to inject again."""
    mutations = list(map(_loaded, scenario.mutations))
    triggered = tuple([replace(entry, mutation=_loaded(entry.mutation)) for entry in scenario.triggered])
    for line in injected:
        matches = [index for index, item in enumerate(mutations) if _injected_line(item) == line]
        if matches:
            del mutations[matches[-1]]  # a step comes after the faults of its instant
    with side_effects_limited():
        return replay(factory, replace(scenario, mutations=tuple(mutations), triggered=triggered), steps)


def _loaded(mutation: Mutation) -> Mutation:
    """Import the class of a user's fault that was read from a bundle. The replay runs the user's code anyway."""
    if not isinstance(mutation, UnloadedFault):
        return mutation
    cls = fault_class(mutation.kind)
    try:
        return convert(as_table(mutation) | {"kind": cls.kind}, cls)
    except ValueError as error:
        raise ArgumentError(mutation.kind, f"has other fields than the saved fault: {error}") from None


def with_rules_hold(
    scenario: Scenario, factory: type[Any], steps: Sequence[Step], injected: Sequence[Mutation], error: StepError
) -> Scenario:
    """Return the scenario of an example whose step has failed in a search, with `RulesHold` as its only assertion."""
    # A search records only random choices. The file needs values, which takes a replay.
    with_values = _replay_in(scenario, factory, steps, map(_injected_line, injected)).steps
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
        """Build the assertion for a failure. `steps` must come from a replay, so that they have values."""
        mutations = tuple(map(_injected_line, injected))
        lines = tuple([str(step.saved) for step in steps])
        return cls(machine=machine, steps=lines, injected=mutations or None, error=str(error.signature))

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Yield the field name and an error message for each line that cannot be parsed."""
        del complete
        for field, parse in (("steps", parse_step), ("injected", _INJECTED_LINE.fullmatch)):
            for index, line in enumerate(values.get(field, ())):
                if parse(line) is None:
                    yield f"{field}[{index}]", f"{shown(line)} is damaged; let the property write the file again"

    def code_references(self) -> tuple[str, ...]:
        """Return the machine."""
        return (self.machine,)

    def checker(self, scenario: Scenario) -> Checker:
        """Return the checker."""
        return _StepsChecker(self, scenario)

    def injects(self, mutation: Mutation) -> bool:
        """Tell whether a step has injected a mutation of this kind at this time."""
        return _injected_line(mutation) in (self.injected or ())

    def rewritten(self, scenario: Scenario) -> Scenario:
        """Return the file that the property would write for these steps under these faults. It is unchanged if they pass."""
        result = self.replayed(scenario)
        if result.error is None:
            return scenario
        updated = self.of(self.machine, result.steps, result.injected, result.error)
        assertions = tuple([updated if other == self else other for other in scenario.assertions])
        return replace(result.scenario, assertions=assertions)

    def replayed(self, scenario: Scenario) -> Replayed:
        """Run the steps under the faults of a scenario.

        Raises:
            InputError: If the machine cannot be loaded.
        """
        steps = [step for line in self.steps if (step := parse_step(line)) is not None]
        return _replay_in(scenario, self._load_factory(), steps, self.injected or ())

    def _load_factory(self) -> Callable[[], Any]:
        reference = self.machine
        if reference in _LOCAL_FACTORIES:
            return _LOCAL_FACTORIES[reference]
        if "<" in reference:
            rule = "only its own test can build this property. Define it at the top level of a module"
            raise InputError(file=reference, field="machine", rule=rule)
        machine = load_reference(reference, field="machine")
        # A file from an unknown source must not call other code.
        if not (isinstance(machine, type) and getattr(machine, "_is_property", False)):
            raise InputError(file=reference, field="machine", rule="is not a subclass of SimulationMachine")
        return machine


class _StepsChecker(Checker):
    """Replays the steps once the scenario's run is over.

    The replay is a separate run, because fixed code may send other commands than the file lists.
    """

    def __init__(self, assertion: RulesHold, scenario: Scenario) -> None:
        super().__init__()
        self._assertion = assertion
        self._scenario = scenario

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        del cut
        result = self._assertion.replayed(self._scenario)
        original = ErrorSignature.parse(self._assertion.error) if self._assertion.error else None
        if result.error is None:
            self._judge_clean_replay(result, original)
        else:
            self._judge_error(result.error, result.steps[-1], original, end_ns)

    def _judge_error(self, raised: StepError, step: Step, original: ErrorSignature | None, end_ns: int) -> None:
        frame = failed_statement(raised.error)
        code = f": {frame.line}" if frame and frame.line else ""
        self.note = f"{raised.function} raised {describe_exception(raised.error)}{code}"

        is_new_error = original is not None and original.exception != raised.signature.exception
        if is_new_error and step.saved and step.saved.draws:
            # `data.draw` often picks from the test's model, which a fix may change. A saved key
            # can then raise a `KeyError` in correct code.
            doubt = "it once failed in another way, and the values that it drew then may no longer fit"
            self.inconclusive(f"{self.note}; {doubt}", _REWRITE)
        else:
            self.conclude("Fail", whole_stream(min(end_ns, step.end_ns)))

    def _judge_clean_replay(self, result: Replayed, original: ErrorSignature | None) -> None:
        if result.left_out:
            self.inconclusive(result.left_out, _REWRITE)
        elif original is not None and original.function not in (TEARDOWN, *result.functions):
            reason = f"{original.function} once failed, but is no longer a rule or an invariant"
            self.inconclusive(reason, "If it has a new name, edit `error`")
        else:
            has_same_commands = set(result.injected).issubset(self._scenario.mutations)
            self.note = "" if has_same_commands else "the steps no longer give the commands in the file"
            self.conclude("Pass")
