"""The records of a run in the order of time: which of them a picture shows, and which can have led to the failure."""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from simharness.report.story.requests import requests_of
from simharness.report.story.run_report import (
    MESSAGE_EVENTS,
    FaultSpan,
    RunReport,
    calls_before,
    content_of,
    describe_event,
    ends_of,
    faults_of,
    is_command,
    tag_of,
)
from simharness.search.program_report import is_cut_off, is_routine
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.simulator.process_formats.interactions import INTERACTION
from simharness.simulator.process_formats.service_test import is_test_event
from simharness.simulator.scenario.checks import Event
from simharness.support.units import NS_PER_MS

_WORD: Final = re.compile(r"\b[A-Za-z_]+\b")
_NUMBER: Final = re.compile(r"(\w+)=(-?\d+)\b")
_AMOUNT: Final = re.compile(r"(^|_)(bytes|size|len|length|ticks|ms)$|_count$")
"""The names of sizes and durations. Unlike a term or a sequence number, they rise and fall all the time."""
_MAX_SURPRISING: Final = 4
_RARE_PERCENT: Final = 5
"""A kind of event is rare if it has at most this share of the records that can have influenced the failure."""
_MAX_RARE: Final = 10
_MAX_RARE_OF_A_KIND: Final = 4
UNRANKED: Final = 1 << 30
"""The rank of what did not lead to the failure."""
_WINDOW_MESSAGES: Final = 60
"""The approximate number of messages in the picture."""
_MESSAGES_AFTER_FAILURE: Final = 15
"""The number of them after the first failure."""
_PAUSE_NS: Final = 200 * NS_PER_MS
_MAX_RECORDS: Final = 2_000
"""The maximum of messages and events in one picture."""


class Influence(NamedTuple):
    """A record that can have influenced the failure."""

    record: Event | Message
    went_back: Sequence[str] = ()
    """The numbers that are smaller than in the last record of the same hosts with the same words, as text."""

    @property
    def at_ns(self) -> int:
        """The time of an event, or of the arrival of a message."""
        return self.record.at_ns if isinstance(self.record, Event) else self.record.ended_at_ns


def rank_influences(run: RunReport, messages: Sequence[Message], events: Sequence[Event]) -> list[Influence]:
    """Return the evidence of the first failure, requests that write or fail, rare events, and a few whose numbers went back.

    The last record of each kind follows, then the last but one, and so on. Records are of one kind if they have the same words,
    and the same numbers went back. Periodic messages are of few kinds, so a retransmission does not disappear among them.
    """
    members = [peer.id for peer in run.trace.scenario.peers]
    last: dict[tuple[object, ...], int] = {}
    kinds: dict[tuple[object, ...], list[Influence]] = {}
    for influence in _past(run, messages, events):
        hosts: tuple[str | None, ...]
        if isinstance(influence.record, Event):
            hosts, text = (influence.record.host,), describe_event(influence.record)
        else:
            hosts, text = (
                ends_of(influence.record),
                f"{tag_of(influence.record)} {content_of(influence.record, members)}",
            )
        words, decreases = frozenset(_WORD.findall(text)), {}
        for name, digits in _NUMBER.findall(text):
            value, stream = int(digits), (hosts, words, name)
            if value < last.get(stream, value) and not _AMOUNT.search(name):
                decreases[name] = f"{name} fell from {last[stream]} to {value}"
            last[stream] = value
        kinds.setdefault((words, *decreases), []).append(influence._replace(went_back=tuple(decreases.values())))

    cited = [] if run.first_failure is None else run.first_failure.first_evidence
    rounds = [
        (index, -influence.at_ns, influence)
        for group in kinds.values()
        for index, influence in enumerate(sorted(group, key=lambda influence: -influence.at_ns))
    ]
    ranked = [influence for _, _, influence in sorted(rounds, key=lambda influence: influence[:2])]
    surprising = [influence for influence in ranked if influence.went_back][:_MAX_SURPRISING]
    rare = _rare_events([influence for influence in ranked if influence.record not in cited])
    has_requests = bool(requests_of(messages))  # then the output of programs mostly repeats them
    return sorted(
        ranked,
        key=lambda influence: (
            influence.record not in cited,
            not _changes_or_fails(influence.record),
            has_requests and _is_routine(influence.record),
            influence not in rare,
            influence not in surprising,
        ),
    )


def _changes_or_fails(record: Event | Message) -> bool:
    requests = () if isinstance(record, Event) else requests_of([record])
    return any(request.effect.can_write or request.has_failed for request in requests)


def _is_routine(record: Event | Message) -> bool:
    return isinstance(record, Event) and is_routine(record.event)


def _rare_events(ranked: Sequence[Influence]) -> list[Influence]:
    """Return the first few events of each rare kind, such as an election or a change of members. The rarest kind comes first."""
    kinds: dict[str, list[Influence]] = {}
    for influence in ranked:
        if isinstance(influence.record, Event):
            kinds.setdefault(influence.record.kind, []).append(influence)
    rare = [group for group in sorted(kinds.values(), key=len) if len(group) * 100 <= len(ranked) * _RARE_PERCENT]
    return [group[index] for index in range(_MAX_RARE_OF_A_KIND) for group in rare if index < len(group)][:_MAX_RARE]


def _past(run: RunReport, messages: Sequence[Message], events: Sequence[Event]) -> Iterator[Influence]:
    calls = calls_before(run)
    yield from (Influence(message) for message in messages if message.received_by in calls)
    for event in events:
        if (
            run.call_of.get(event.number) in calls
            and event.kind not in MESSAGE_EVENTS
            and not is_test_event(event.kind)
        ):
            yield Influence(event)


def _is_minor(message: Message) -> bool:
    """Tell whether a message carries nothing of interest, such as a TCP segment without data."""
    return message.reading is not None and message.reading.is_minor


class TimeWindow(NamedTuple):
    """The content of a picture: the records between two times, and the peers and relays that have a lane."""

    start_ns: int
    end_ns: int
    peers: Sequence[str]
    members: Sequence[str]
    """All peers of the scenario."""
    messages: Sequence[Message]
    events: Sequence[Event]
    faults: Sequence[FaultSpan]
    ranks: Mapping[tuple[type, int | None], int]
    """The ranks of events and messages among what led to the failure, from 0 on."""

    def rank(self, record: Event | Message) -> int:
        """Return the rank of an event or message among what led to the failure."""
        return self.ranks.get(_key(record), UNRANKED)


def _key(record: Event | Message) -> tuple[type, int | None]:
    return type(record), record.number if isinstance(record, Event) else record.received_by


class Timeline:
    """The messages, events and faults of a run, or only those of some peers, in the order of time.

    Messages that carry nothing of interest are left out, unless `segments` is true.
    """

    def __init__(self, run: RunReport, only: Sequence[str] = (), *, segments: bool = False) -> None:
        self.run, self.only = run, only
        self.messages = [
            message
            for message in run.messages
            if (not only or message.source in only or message.target in only) and (segments or not _is_minor(message))
        ]
        """In the order of their sending."""
        self.events = [
            event
            for event in run.trace.events
            if event.host is not None
            and event.kind not in ENGINE_EVENTS
            and event.kind != INTERACTION
            and not is_cut_off(event.event)
            and (not only or event.host in only)
        ]
        self.members = [peer.id for peer in run.trace.scenario.peers]
        self._sent = [message.sent_at_ns for message in self.messages]
        self._recorded = [event.at_ns for event in self.events]
        self.faults = faults_of(run.trace, run.end_ns)
        self.influences = rank_influences(run, self.messages, self.events)
        """The records that can have influenced the first failure, the most important first."""
        self._ranks = {_key(influence.record): rank for rank, influence in enumerate(self.influences)}

    def led_to_failure(self, record: Event | Message) -> bool:
        """Tell whether a record can have influenced the first failure."""
        return _key(record) in self._ranks

    @property
    def times(self) -> list[int]:
        """The times of all messages and events."""
        return sorted(self._sent + self._recorded)

    def lanes(self, first: Sequence[str]) -> list[str]:
        """Return the peers and relays of the run that have a lane, beginning with `first`."""
        return list(dict.fromkeys([*first, *self._active_lanes(self.messages, self.events, self.faults)]))

    def _active_lanes(
        self, messages: Sequence[Message], events: Sequence[Event], faults: Sequence[FaultSpan]
    ) -> list[str]:
        active = {peer for message in messages for peer in (message.source, message.target, *dict(message.stops))}
        active |= {event.host for event in events if event.host} | {fault.peer for fault in faults if fault.peer}
        relays = (relay.id for relay in self.run.trace.scenario.relays)
        return [lane for lane in (*self.members, *relays) if lane in active]

    def between(self, start_ns: int, end_ns: int) -> TimeWindow:
        """Return the records between two times."""
        messages = self.messages[bisect_left(self._sent, start_ns) : bisect_right(self._sent, end_ns)][:_MAX_RECORDS]
        if len(messages) == _MAX_RECORDS:
            end_ns = messages[-1].sent_at_ns
        events = self.events[bisect_left(self._recorded, start_ns) : bisect_right(self._recorded, end_ns)][
            :_MAX_RECORDS
        ]
        if len(events) == _MAX_RECORDS:
            end_ns = events[-1].at_ns
        faults = [fault for fault in self.faults if fault.start_ns <= end_ns and fault.end_ns >= start_ns]
        return TimeWindow(
            start_ns,
            end_ns,
            self._active_lanes(messages, events, faults),
            self.members,
            messages,
            events,
            faults,
            self._ranks,
        )

    def fault_to_failure(self) -> tuple[int, int] | None:
        """Return the span from the first fault to the first failure, with a margin; None if no fault precedes a failure."""
        failure, last_ns = self.run.first_failure, self.run.end_ns
        if failure is None:
            return None
        end_ns = last_ns if failure.at_ns is None else failure.at_ns
        start_ns = min((fault.start_ns for fault in self.faults), default=end_ns)
        if start_ns >= end_ns:
            return None
        margin_ns = (end_ns - start_ns) // 10
        return max(0, start_ns - margin_ns), min(last_ns, end_ns + margin_ns)

    def _burst(self, at_ns: int) -> TimeWindow:
        """Return the messages around a time, up to the nearest pauses. A pause would squeeze all messages into a few pixels."""
        sent = self._sent
        first = last = max(0, bisect_right(sent, at_ns) - 1)
        while last - first < _WINDOW_MESSAGES // 2 and first > 0 and sent[first] - sent[first - 1] < _PAUSE_NS:
            first -= 1
        while last - first < _WINDOW_MESSAGES - 1 and last + 1 < len(sent) and sent[last + 1] - sent[last] < _PAUSE_NS:
            last += 1
        return self.between(sent[first], max(sent[first] + 1, self.messages[last].ended_at_ns))

    def around(self, start_ns: int | None, end_ns: int | None) -> TimeWindow:
        """Return the records between two times. A time that is None is chosen so that there are about 60 messages.

        They are around the first failure. Requests are shown around the first fault.
        """
        sent, failure, last_ns = self._sent or self._recorded, self.run.first_failure, self.run.end_ns
        if start_ns is not None:
            first = bisect_left(sent, start_ns)
        elif end_ns is not None:
            first = bisect_right(sent, end_ns) - _WINDOW_MESSAGES
        elif failure is not None and requests_of(self.messages):  # at the failure, a test often only polls
            return self._burst(min([failure.at_ns or last_ns, *(fault.start_ns for fault in self.faults)]))
        elif failure is not None:
            first = (
                bisect_right(sent, last_ns if failure.at_ns is None else failure.at_ns)
                - _WINDOW_MESSAGES
                + _MESSAGES_AFTER_FAILURE
            )
        else:
            first = 0
        first = max(0, first)
        if start_ns is None:
            start_ns = sent[first] if first < len(sent) else 0
            if not first:  # a command may come before any message
                start_ns = min(start_ns, next((event.at_ns for event in self.events if is_command(event)), start_ns))
        if end_ns is None:
            end_ns = (
                sent[first + _WINDOW_MESSAGES - 1] if first + _WINDOW_MESSAGES <= len(sent) else max(last_ns, start_ns)
            )
        return self.between(start_ns, end_ns)
