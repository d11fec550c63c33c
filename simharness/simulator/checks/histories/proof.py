"""Find the operations that prove a violation among the events of a run, and put them into words.

A proof has one of two sources. The checks `linearizable` and `sequentially_consistent` cite the events
of its operations in their verdict. A workload names them in a `WorkloadFailed` event, and then fails its test.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.simulator.checks.histories.linearizability import NOT_LINEARIZABLE, NOT_SEQUENTIALLY_CONSISTENT
from simharness.simulator.checks.histories.operations import (
    EVENT,
    INVOKE,
    Operation,
    call_text,
    client_text,
    frozen,
    read_operations,
)
from simharness.simulator.checks.named_check import MAX_EVIDENCE
from simharness.simulator.hosts.external import IS_WORKLOAD_VERDICT, STATUS_EVENT, WORKLOAD_FAILED
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.checks import Event
from simharness.support.units import seconds

_NOTE_OF_CHECK: Final = {"linearizable": NOT_LINEARIZABLE, "sequentially_consistent": NOT_SEQUENTIALLY_CONSISTENT}
_MAX_TEXT_CHARS: Final = 240


class RecordedOperation(NamedTuple):
    """An operation, with the events that record it."""

    operation: Operation
    invocation: Event
    completion: Event | None
    """None if the client was still waiting when it crashed, or when the run ended."""

    @property
    def times(self) -> str:
        """When the client began the operation, and when it got the reply or gave up."""
        if self.completion is self.invocation:  # a poll has one event
            return seconds(self.invocation.at_ns)
        end = "?" if self.completion is None else seconds(self.completion.at_ns)
        return f"{seconds(self.invocation.at_ns)} to {end}"

    def is_among(self, event_numbers: Sequence[int]) -> bool:
        """Tell whether one of its events has one of these numbers."""
        return any(event is not None and event.number in event_numbers for event in (self.invocation, self.completion))

    def __str__(self) -> str:
        """Return the client and its call."""
        return f"{client_text(self.operation)}: {self.call_text}"

    @property
    def call_text(self) -> str:
        """The call with its result or error. A long text loses its middle."""
        has_result = self.completion is not None and not self.completion.event.keys().isdisjoint(("result", "status"))
        text = call_text(self.operation if has_result else replace(self.operation, result="ok"))
        if self.completion is not None and (error := self.completion.event.get("error")):
            text += f" ({error})"
        if len(text) <= _MAX_TEXT_CHARS:
            return text
        half = _MAX_TEXT_CHARS // 2
        return f"{text[:half]}...{text[-half:]}"


class Proof(NamedTuple):
    """A violation, with the few operations that show it."""

    note: str
    """The violation, in one sentence."""
    operations: Sequence[RecordedOperation]
    """A user's own workload may name none."""
    history: Sequence[RecordedOperation]
    """All operations of the run."""
    reasons: Sequence[str] = ()
    """For a cycle, why each operation must precede the next one, and the last operation the first."""
    is_partial: bool = False
    """Whether the verdict may have had no room for all operations."""
    details: Sequence[str] = ()
    """Lines that precede the operations, such as the errors of a member that has not recovered."""

    @property
    def instants_ns(self) -> list[int]:
        """The times at which the operations began and ended, in ascending order."""
        events = [event for recorded in self.operations for event in (recorded.invocation, recorded.completion)]
        return sorted(event.at_ns for event in events if event is not None)

    def lines(self) -> list[str]:
        """Return the details, and then a title and the numbered operations, if there are any."""
        if not self.operations:
            return list(self.details)
        lines = [*self.details, "proof:"]
        times_width = max(len(recorded.times) for recorded in self.operations)
        reason_by_number = dict(enumerate(self.reasons, 1))
        for number, recorded in enumerate(self.operations, 1):
            lines.append(f"  {number}. {recorded.times:<{times_width}}  {recorded}")
            writes = [other for other in self.history if _passes_result_of(other.operation, recorded.operation)]
            if len(writes) == 1 and writes[0] not in self.operations:  # it shows how old the value is
                lines.append(f"       same value: {writes[0].times}  {writes[0]}")
            if reason := reason_by_number.get(number):
                next_number = number % len(self.operations) + 1
                lines.append(f"       before {next_number}: {reason}")
        if self.is_partial:
            lines.append(f"  (there may be more operations: a verdict cites at most {MAX_EVIDENCE} events)")
        return lines


def _passes_result_of(write: Operation, read: Operation) -> bool:
    """Tell whether the last argument of one operation is the result of another, on the same key."""
    if read.argument is not None or read.result is None or write.key != read.key:
        return False
    return write.argument == read.result or (
        isinstance(write.argument, tuple) and write.argument[-1:] == (read.result,)
    )


def recorded_operations(events: Sequence[Event]) -> list[RecordedOperation]:
    """Return the operations of a run, in the order in which they began.

    Raises:
        ValueError: If their events are malformed.
    """
    events = [event for event in events if event.kind == EVENT]
    operations = read_operations((event.host, event.event) for event in events)
    # An operation with an unknown outcome has no `end`, but the event in which its client gave up has the error.
    latest_starts: dict[tuple[Any, Any], int] = {}
    completions: dict[int, Event] = {}
    for position, event in enumerate(events):
        identity = (event.event.get("client") or event.host, frozen(event.event.get("id")))
        if event.event["type"] == INVOKE:
            latest_starts[identity] = position
        else:
            completions[latest_starts[identity]] = event
    return [RecordedOperation(each, events[each.start], completions.get(each.start)) for each in operations]


def proof_of(verdict: Verdict, events: Sequence[Event]) -> Proof | None:
    """Return the proof of a verdict, or None if it is not a Fail of a history.

    Args:
        verdict: Any verdict of the run.
        events: At least the run's `Operation`, `MemberStatus`, `WorkloadFailed` and `ProgramFailed` events.
    """
    if verdict.outcome != "Fail":
        return None
    cited = [item.event_number for item in verdict.evidence if item.event_number is not None]
    if verdict.kind in _NOTE_OF_CHECK:
        history = recorded_operations(events)
        operations = [recorded for recorded in history if recorded.is_among(cited)]
        return Proof(_NOTE_OF_CHECK[verdict.kind], operations, history, is_partial=len(cited) == MAX_EVIDENCE)

    violation = None
    for event in events:
        if event.kind == WORKLOAD_FAILED:
            violation = event.event
        elif violation and event.number in cited and IS_WORKLOAD_VERDICT in event.event:
            return _proof_of_workload(violation, events) if event.at_ns == verdict.failed_at_ns else None
    return None


def _proof_of_workload(violation: Mapping[str, Any], events: Sequence[Event]) -> Proof:
    history = recorded_operations(events)
    operation_by_id = {recorded.invocation.event.get("id"): recorded for recorded in history}
    operations = [operation_by_id[operation_id] for operation_id in violation["operations"]]
    polls = {event.event["id"]: event for event in events if event.kind == STATUS_EVENT}
    operations += [_as_operation(polls[poll_id]) for poll_id in violation.get("statuses", ())]
    return Proof(violation["note"], operations, history, violation["reasons"], details=violation.get("details", ()))


def _as_operation(poll: Event) -> RecordedOperation:
    status = ", ".join(f"{name}={value}" for name, value in poll.event["status"].items())
    fields = {"member": poll.event["member"], "result": status, "start": poll.at_ns, "end": poll.at_ns}
    return RecordedOperation(Operation(client="poll", call="status", **fields), poll, poll)
