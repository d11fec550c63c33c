"""The API for user-written checks: plain functions that judge the events of a run.

A function decorated with `@check` takes a `Trace` and returns a `CheckResult`. The decorator only
marks the function. `simulator/checks/named_check.py` calls it and turns the result into a verdict.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, NamedTuple, TypeVar, overload

from simharness.simulator.scenario.fault_ends import leaves_fault_active
from simharness.simulator.scenario.faults.custom import read_mutation
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.run_context.checker_results import mark_read, must_be_read

# The attributes that `@check` sets on a function.
MARK: Final = "simharness_check"
SAFETY_MARK: Final = "simharness_safety"


class Event(NamedTuple):
    """One event of a run.

    `number` is its line in `events.ndjson`. `host` is None if it belongs to no peer, as a `Mutation`
    does.

    Example:
        >>> (stored,) = sim.simulate(scenario).trace.of_kind("Stored")
        >>> stored.host, stored.at_ns // MS, stored.event["value"]
        ('a', 1, 7)
    """

    number: int
    at_ns: int
    host: str | None
    kind: str
    event: Mapping[str, Any]
    """The data that the host recorded, such as `{"kind": "Elected", "term": 3}`."""


class Trace(NamedTuple):
    """The input to a check: a run's scenario and events.

    Example:
        >>> @sim.check
        ... def recovers(run: sim.Trace):
        ...     '''After the last fault, a write succeeds.'''
        ...     late = [e for e in run.of_kind("Stored") if e.at_ns >= run.faults_end_ns]
        ...     return sim.CheckResult(checked=1, violations=[] if late else run.events[-1:])
        >>> recovers(sim.simulate(scenario).trace)
        CheckResult(checked=1, violations=[])
    """

    scenario: Scenario
    """The complete scenario, with its faults."""
    events: Sequence[Event]
    """Every `Event`, in chronological order."""

    def of_kind(self, kind: str) -> list[Event]:
        """Return the events with this event kind."""
        return [event for event in self.events if event.kind == kind]

    def applied_mutations(self) -> list[Mutation]:
        """Return the faults, repairs and commands that the run has applied.

        :meta private:
        """
        return [read_mutation(event.event["mutation"]) for event in self.of_kind("Mutation")]

    @property
    def faults_end_ns(self) -> int:
        """When the last fault is over: 0 without faults, and the end of the run if a fault, such as a partition, never ends."""
        mutations = self.applied_mutations()
        if leaves_fault_active(mutations, self.scenario):
            return self.scenario.duration_ns
        return max((mutation.over_ns() for mutation in mutations if not mutation.is_command), default=0)


class CheckResult(NamedTuple):
    """The result of a check: how many cases it judged, and the events that violate its claim.

    The first violation sets the failure time. The verdict is Pass with no violations, and
    Inconclusive with no cases.

    Example:
        >>> writes = sim.simulate(scenario).trace.of_kind("Stored")
        >>> negative = [event for event in writes if event.event["value"] < 0]
        >>> sim.CheckResult(checked=len(writes), violations=negative)
        CheckResult(checked=1, violations=[])
    """

    checked: int
    violations: Sequence[Event]

    def __bool__(self) -> bool:
        """Refuse `assert result`, which would hold for any tuple."""
        raise TypeError(
            "a CheckResult has no truth value. Return it from a check, or write `assert not result.violations`"
        )


class _TrackedResult(CheckResult):
    """A result that reports when its violations are read, whether by name, by index or by unpacking.

    A check returns its violations instead of raising, so a test that ignored the result would pass
    by mistake. Tracking lets the harness detect that. `repr` does not count as reading.
    """

    def __getattribute__(self, name: str) -> Any:
        if name == "violations":
            mark_read(self, is_violation=bool(super().__getattribute__(name)))
        return super().__getattribute__(name)

    def __iter__(self) -> Any:
        return iter((self.checked, self.violations))

    def __getitem__(self, index: Any) -> Any:
        return (*self,)[index]

    def __repr__(self) -> str:
        return repr(CheckResult._make(super().__iter__()))


class UndecidedResult(_TrackedResult):
    """The result of a built-in check that has judged no case, with the arguments for `Checker.inconclusive`."""

    reason: str
    next_step: str


def undecided_result(reason: str, next_step: str) -> CheckResult:
    """Build an `UndecidedResult`, which the calling test is required to read."""
    result = UndecidedResult(0, ())
    result.reason = reason
    result.next_step = next_step
    return must_be_read(result)


def tracked_result(checked: int, violations: Sequence[Event]) -> CheckResult:
    """Build the result of a built-in check, which the calling test is required to read."""
    return must_be_read(_TrackedResult(checked, violations))


def unique_per_key(
    events: Sequence[Event], *, key: Callable[[Event], Any], value: Callable[[Event], Any]
) -> CheckResult:
    """Check that events with the same key have the same value.

    A violation cites the first event with its key, too.

    Example:
        >>> @sim.check(safety=True)
        ... def written_once(run):
        ...     '''A key never changes its value.'''
        ...     return sim.unique_per_key(
        ...         run.of_kind("Stored"),
        ...         key=lambda stored: stored.event["key"],
        ...         value=lambda stored: stored.event["value"],
        ...     )
        >>> written_once(sim.simulate(scenario).trace)
        CheckResult(checked=1, violations=[])
    """
    first_by_key: dict[Any, Event] = {}
    violations: list[Event] = []
    for event in events:
        first_event = first_by_key.setdefault(key(event), event)
        if value(first_event) != value(event):
            violations += [event, first_event]
    return tracked_result(len(events), violations)


Function = TypeVar("Function", bound=Callable[..., CheckResult])


@overload
def check(function: Function, /) -> Function: ...
@overload
def check(*, safety: bool) -> Callable[[Function], Function]: ...
def check(function: Any = None, /, *, safety: bool = False) -> Any:
    """Mark a function as a check. It takes a `Trace` and returns a `CheckResult`; its docstring is the claim.

    A scenario file can name a function as a check only if it is marked.

    Args:
        function: The check.
        safety: Declares that later events cannot undo a violation, as for "a term has at most one
            leader". A property then calls the check between its steps too, and ends the example at
            the first violation. A claim that something happens eventually must not declare it.

    Raises:
        TypeError: If the function is async.

    Example:
        >>> @sim.check(safety=True)
        ... def only_servers_store(run):
        ...     '''No client stores a value.'''
        ...     writes = run.of_kind("Stored")
        ...     return sim.CheckResult(len(writes), [e for e in writes if e.host != "a"])
        >>> class ClientsAreStateless(Store):
        ...     assertions = (only_servers_store,)
    """
    if function is None:
        return partial(_mark, safety=safety)
    return _mark(function, safety=safety)


def _mark(function: Function, *, safety: bool) -> Function:
    if iscoroutinefunction(function):
        raise TypeError(f"the check {function.__name__} is async; a check is a plain function (`def`)")
    setattr(function, MARK, True)
    setattr(function, SAFETY_MARK, safety)
    return function
