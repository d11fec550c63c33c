"""Checks written by users: functions over the records of a finished run."""

from collections.abc import Callable, Mapping, Sequence
from inspect import iscoroutinefunction
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from simharness.contracts.fault_ends import active_after, over_ns
from simharness.contracts.mutations import Mutation
from simharness.contracts.scenario import Scenario

MARK: Final = "simharness_check"


class Line(NamedTuple):
    """One event of a run, with its line number in `events.ndjson`. `host` is None for records of the network."""

    number: int
    at_ns: int
    host: str | None
    kind: str
    event: Mapping[str, Any]


class RunTrace(NamedTuple):
    """The input of a check: the complete scenario and every event in the order of the bundle."""

    scenario: Scenario
    lines: Sequence[Line]

    def of_kind(self, kind: str) -> list[Line]:
        """Return the events of one kind."""
        return [line for line in self.lines if line.kind == kind]

    @property
    def faults_end_ns(self) -> int:
        """When the last fault is over: 0 without faults, and the end of the run if a fault, such as a partition, never ends."""
        lasting: tuple[Mutation, ...] = ()
        end_ns = 0
        for line in self.of_kind("Mutation"):
            mutation = msgspec.convert(line.event["mutation"], Mutation)
            lasting = active_after(lasting, mutation, self.scenario)
            end_ns = max(end_ns, over_ns(mutation))
        return self.scenario.duration_ns if lasting else end_ns


class Finding(NamedTuple):
    """The result of a check: how many cases it judged, and the lines that violate its claim.

    The first line is the time of the failure. Without a violation the verdict is Pass. Without a case to judge it is Inconclusive.
    """

    judged: int
    broken: Sequence[Line]


def agree(lines: Sequence[Line], *, key: Callable[[Line], Any], value: Callable[[Line], Any]) -> Finding:
    """Judge that lines with the same key have the same value. Each violation shows its line, and the first line with that key."""
    first: dict[Any, Line] = {}
    broken: list[Line] = []
    for line in lines:
        before = first.setdefault(key(line), line)
        if value(before) != value(line):
            broken += [line, before]
    return Finding(len(lines), broken)


Function = TypeVar("Function", bound=Callable[..., Finding])


def check(function: Function) -> Function:
    """Mark a function as a check. It takes a `RunTrace` and returns a `Finding`; its docstring is the claim.

    Scenario files can name marked functions only. So a file from an unknown source cannot call other code.

    Raises:
        TypeError: If the function is async.
    """
    if iscoroutinefunction(function):
        raise TypeError(f"the check {function.__name__} is async; a check is a plain function (`def`)")
    setattr(function, MARK, True)
    return function
