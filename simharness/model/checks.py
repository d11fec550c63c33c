"""Checks written by users: functions over the events of a run."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, NamedTuple, TypeVar, overload

import msgspec

from simharness.model.fault_ends import active_after, over_ns
from simharness.model.mutations import GiveCommand, Mutation
from simharness.model.scenario import Scenario

MARK: Final = "simharness_check"
SAFETY_MARK: Final = "simharness_safety"


class Event(NamedTuple):
    """One event of a run, with its line number in `events.ndjson`. `host` is None for records of the network."""

    number: int
    at_ns: int
    host: str | None
    kind: str
    event: Mapping[str, Any]
    """The data that the host recorded, such as `{"kind": "Elected", "term": 3}`."""


class Trace(NamedTuple):
    """The input of a check: the complete scenario and every event in the order of the bundle."""

    scenario: Scenario
    events: Sequence[Event]

    def of_kind(self, kind: str) -> list[Event]:
        """Return the events of one kind."""
        return [event for event in self.events if event.kind == kind]

    @property
    def faults_end_ns(self) -> int:
        """When the last fault is over: 0 without faults, and the end of the run if a fault, such as a partition, never ends."""
        lasting: tuple[Mutation, ...] = ()
        end_ns = 0
        for event in self.of_kind("Mutation"):
            mutation = msgspec.convert(event.event["mutation"], Mutation)
            if isinstance(mutation, GiveCommand):
                continue
            lasting = active_after(lasting, mutation, self.scenario)
            end_ns = max(end_ns, over_ns(mutation))
        return self.scenario.duration_ns if lasting else end_ns


class CheckResult(NamedTuple):
    """The result of a check: how many cases it judged, and the events that violate its claim.

    The first of them is the time of the failure. Without a violation the verdict is Pass; without a case, Inconclusive.
    """

    checked: int
    violations: Sequence[Event]


def unique_per_key(
    events: Sequence[Event], *, key: Callable[[Event], Any], value: Callable[[Event], Any]
) -> CheckResult:
    """Check that events with the same key have the same value. A violation cites the first event with its key, too."""
    first: dict[Any, Event] = {}
    violations: list[Event] = []
    for event in events:
        before = first.setdefault(key(event), event)
        if value(before) != value(event):
            violations += [event, before]
    return CheckResult(len(events), violations)


Function = TypeVar("Function", bound=Callable[..., CheckResult])


@overload
def check(function: Function, /) -> Function: ...
@overload
def check(*, safety: bool) -> Callable[[Function], Function]: ...
def check(function: Any = None, /, *, safety: bool = False) -> Any:
    """Mark a function as a check. It takes a `Trace` and returns a `CheckResult`; its docstring is the claim.

    Scenario files can name marked functions only. So a file from an unknown source cannot call other code.

    Args:
        function: The check.
        safety: Declares that later events cannot undo a violation, as for "a term has at most one leader". A property then
            calls the check between its steps too, and ends the example at the first violation. A claim that something
            happens eventually must not declare it.

    Raises:
        TypeError: If the function is async.

    Example:
        >>> @sim.check(safety=True)
        ... def never_overdrawn(run):
        ...     return sim.CheckResult(len(run.of_kind("Paid")), run.of_kind("Overdrawn"))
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
