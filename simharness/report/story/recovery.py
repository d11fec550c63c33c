"""Explains a failure in which one peer, the *observer*, never updated its view of another, the *subject*.

The causal past of the evidence does not explain such a failure. If a peer is still held dead long
after its restart, that past only shows why it was rightly declared dead. So the story begins when
the faults last changed for the two peers, and lists what the two did from then on.

A brief report drops the rows with the largest rank first. The messages in each direction have the ranks
1, 2, 3 and so on, and the other ranks are placed on that scale.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from simharness.report.story.failure_history import HistoryRow
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.record_text import content_of, describe_event, tag_of
from simharness.report.story.run_report import MESSAGE_EVENTS
from simharness.report.story.timeline import Timeline
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.scenario.assertions import MissedUpdate
from simharness.support.units import seconds

_MAX_MESSAGES: Final = 6
"""How many of the first messages are listed, in each direction."""
_MAX_EVENTS_OF_A_KIND: Final = 2
_MAX_EVENTS: Final = 6
_FIRST_EVENT_RANK: Final = 3
CONTEXT_RANK: Final = 4
"""The rank of a row that repeats other parts of the report, such as a fault."""
_ARRIVAL_ORDER: Final = -1
_START_ORDER: Final = -2


class Start(NamedTuple):
    """The time from which the observer could have learned the truth, and what happened then."""

    at_ns: int
    text: str


def start_of(faults: Sequence[FaultSpan], missed: MissedUpdate, failed_ns: int) -> Start:
    """Return the last start or end of a fault of either peer or of the network, or else the start of the run."""
    start = Start(0, "the run begins")
    for fault in faults:
        if fault.peer not in (None, missed.observer, missed.subject) or fault.start_ns >= failed_ns:
            continue
        name = fault.label if fault.peer is None else f"{fault.peer} {fault.label}"
        # A fault that is never repaired ends with the run, which may be exactly at `failed_ns`.
        if fault.start_ns < fault.end_ns < failed_ns:
            change = Start(fault.end_ns, f"end of `{name}`")
        else:
            change = Start(fault.start_ns, f"start of `{name}`")
        if change.at_ns >= start.at_ns:
            start = change
    return start


def recovery_rows(timeline: Timeline, missed: MissedUpdate, start: Start, failed_ns: int) -> Iterator[HistoryRow]:
    """Yield the first messages between the two peers, their first events, and how many messages followed."""
    observer = missed.observer
    subject = missed.subject
    # A message can correct a belief only if it arrives after that belief has begun.
    from_ns = max(start.at_ns, missed.since_ns or 0)
    heading = f"{start.text}. The next rows follow {observer} and {subject}"
    yield HistoryRow(start.at_ns, _START_ORDER, "network", heading, "warning", records=0)
    for source, target in ((subject, observer), (observer, subject)):
        all_messages = _between(timeline.run.messages, source, target, from_ns, failed_ns)
        # Minor messages, such as attempts to connect, are listed only if there are no others.
        messages = _between(timeline.messages, source, target, from_ns, failed_ns) or all_messages
        for rank, message in enumerate(messages[:_MAX_MESSAGES], 1):
            yield _message_row(timeline, message, failed_ns)._replace(rank=rank)
        summary = _summarise(messages, from_ns, failed_ns)
        if minor_count := len(all_messages) - len(messages):
            summary += f"; not counted: {minor_count} minor, until {seconds(all_messages[-1].sent_at_ns)}"
        rank = CONTEXT_RANK if messages else 0
        yield HistoryRow(failed_ns, _ARRIVAL_ORDER, f"{source} to {target}", summary, "warning", records=0, rank=rank)
    yield from _event_rows(timeline, missed, from_ns, failed_ns)


def _between(messages: Sequence[Message], source: str, target: str, from_ns: int, until_ns: int) -> list[Message]:
    """Return the messages of one direction that were sent in a span of time, or were in flight at its start."""

    def is_in_span(message: Message) -> bool:
        return message.sent_at_ns <= until_ns and (message.sent_at_ns >= from_ns or message.ended_at_ns > from_ns)

    return [
        message for message in messages if (message.source, message.target) == (source, target) and is_in_span(message)
    ]


def _has_ended(message: Message, at_ns: int) -> bool:
    return message.ended_at_ns <= at_ns and (bool(message.lost) or message.received_by is not None)


def _message_row(timeline: Timeline, message: Message, failed_ns: int) -> HistoryRow:
    at_ns = message.ended_at_ns
    if not _has_ended(message, failed_ns):
        at_ns = message.sent_at_ns
        outcome = "sent, and still in flight"
    elif message.lost:
        outcome = f"lost, {message.lost.replace('_', ' ')}"
    else:
        outcome = "arrived"
    text = f"{tag_of(message)} {outcome}: {content_of(message, timeline.members)}"
    return HistoryRow(at_ns, _ARRIVAL_ORDER, f"{message.source} to {message.target}", text)


def _summarise(messages: Sequence[Message], from_ns: int, failed_ns: int) -> str:
    if not messages:
        return f"no message was sent since {seconds(from_ns)}"
    arrived_count = sum(_has_ended(message, failed_ns) and not message.lost for message in messages)
    last_sent = seconds(messages[-1].sent_at_ns)
    return f"messages since {seconds(from_ns)}: {len(messages)} sent, {arrived_count} arrived; last sent at {last_sent}"


def _event_rows(timeline: Timeline, missed: MissedUpdate, from_ns: int, failed_ns: int) -> list[HistoryRow]:
    """Return the first events of each kind that the two peers have recorded, except those about a third peer."""
    pair = (missed.observer, missed.subject)
    groups: dict[tuple[str | None, str], list[HistoryRow]] = {}
    for event in timeline.events:
        is_candidate = event.host in pair and from_ns <= event.at_ns <= failed_ns and event.kind not in MESSAGE_EVENTS
        named_peers = [value for value in event.event.values() if value in timeline.members and value != event.host]
        is_about_third_peer = bool(named_peers) and not any(peer in pair for peer in named_peers)
        if is_candidate and not is_about_third_peer:
            row = HistoryRow(event.at_ns, event.number, str(event.host), describe_event(event))
            groups.setdefault((event.host, event.kind), []).append(row)
    rows: list[HistoryRow] = []
    for group in groups.values():
        rows += [row._replace(rank=rank) for rank, row in enumerate(group[:_MAX_EVENTS_OF_A_KIND], _FIRST_EVENT_RANK)]
    return sorted(rows, key=lambda row: (row.rank, row.at_ns))[:_MAX_EVENTS]
