"""Selects the records (messages and events) of a run that a report should show.

`Timeline` cuts the run into time windows that are small enough for a picture. It also holds the
influences: the records in the causal past of the first failure. A run can have thousands of those,
so `rank_influences` uses heuristics to put the ones that are most likely to explain the failure first.
"""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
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
_MAX_DECREASES: Final = 4
"""How many records are moved up because one of their numbers decreased."""
_RARE_PERCENT: Final = 5
"""A kind of event is rare if it has at most this share of the records that can have influenced the failure."""
_MAX_RARE: Final = 10
_MAX_RARE_OF_A_KIND: Final = 4
UNRANKED: Final = 1 << 30
"""The rank of a record that is not an influence. It sorts after all real ranks."""
_WINDOW_MESSAGES: Final = 60
"""The approximate number of messages in the picture."""
_MESSAGES_AFTER_FAILURE: Final = 15
"""How many of those messages follow the first failure."""
_PAUSE_NS: Final = 200 * NS_PER_MS
"""A gap of this length ends a burst of messages."""
_MAX_RECORDS: Final = 2_000
"""The maximum number of messages in a window, and also of events."""


class Influence(NamedTuple):
    """A record that can have influenced the failure."""

    record: Event | Message
    decreases: Sequence[str] = ()
    """Notes such as `term fell from 9 to 8`, relative to the previous similar record of the same hosts."""

    @property
    def at_ns(self) -> int:
        """The time of an event, or of the arrival of a message."""
        return self.record.at_ns if isinstance(self.record, Event) else self.record.ended_at_ns


def rank_influences(run: RunReport, messages: Sequence[Message], events: Sequence[Event]) -> list[Influence]:
    """Return the records in the causal past of the first failure, the most important first.

    The evidence comes first, then requests that write or fail, rare events, and a few records with
    a decreasing number. Ties keep the order of `_interleave_latest_first`.
    """
    members = [peer.id for peer in run.trace.scenario.peers]
    influences = _interleave_latest_first(_group_similar(_causal_past(run, messages, events), members))
    cited = [] if run.first_failure is None else run.first_failure.first_evidence
    decreasing = [influence for influence in influences if influence.decreases][:_MAX_DECREASES]
    rare = _rare_events([influence for influence in influences if influence.record not in cited])
    has_requests = bool(requests_of(messages))

    def sort_key(influence: Influence) -> tuple[bool, ...]:  # False sorts first
        return (
            influence.record not in cited,
            not _changes_or_fails(influence.record),
            has_requests and _is_routine(influence.record),  # routine output mostly repeats the requests
            influence not in rare,
            influence not in decreasing,
        )

    return sorted(influences, key=sort_key)


def _group_similar(records: Iterable[Event | Message], members: Sequence[str]) -> list[list[Influence]]:
    """Group the records that have the same words, and in which the same `name=number` fields decreased."""
    previous_values: dict[tuple[object, ...], int] = {}
    groups: dict[tuple[object, ...], list[Influence]] = {}
    for record in records:
        hosts: tuple[str | None, ...]
        if isinstance(record, Event):
            hosts = (record.host,)
            text = describe_event(record)
        else:
            hosts = ends_of(record)
            text = f"{tag_of(record)} {content_of(record, members)}"
        words = frozenset(_WORD.findall(text))
        decreases = {}
        for name, digits in _NUMBER.findall(text):
            value = int(digits)
            previous = previous_values.get((hosts, words, name), value)
            if value < previous and not _AMOUNT.search(name):
                decreases[name] = f"{name} fell from {previous} to {value}"
            previous_values[hosts, words, name] = value
        groups.setdefault((words, *decreases), []).append(Influence(record, tuple(decreases.values())))
    return list(groups.values())


def _interleave_latest_first(groups: Iterable[Sequence[Influence]]) -> list[Influence]:
    """Return the last record of each group, then the second to last of each group, and so on.

    Periodic messages fall into a few groups, so they cannot bury an unusual record.
    """
    rounds: dict[int, list[Influence]] = {}
    for group in groups:
        for index, influence in enumerate(_latest_first(group)):
            rounds.setdefault(index, []).append(influence)
    return [influence for same_round in rounds.values() for influence in _latest_first(same_round)]


def _latest_first(influences: Iterable[Influence]) -> list[Influence]:
    return sorted(influences, key=lambda influence: -influence.at_ns)


def _changes_or_fails(record: Event | Message) -> bool:
    requests = () if isinstance(record, Event) else requests_of([record])
    return any(request.effect.can_write or request.has_failed for request in requests)


def _is_routine(record: Event | Message) -> bool:
    return isinstance(record, Event) and is_routine(record.event)


def _rare_events(ranked: Sequence[Influence]) -> list[Influence]:
    """Return a few events of each rare kind, such as elections. The kinds take turns, the rarest first."""
    kinds: dict[str, list[Influence]] = {}
    for influence in ranked:
        if isinstance(influence.record, Event):
            kinds.setdefault(influence.record.kind, []).append(influence)
    rare = [group for group in sorted(kinds.values(), key=len) if len(group) * 100 <= len(ranked) * _RARE_PERCENT]
    events: list[Influence] = []
    for index in range(_MAX_RARE_OF_A_KIND):
        events.extend(group[index] for group in rare if index < len(group))
    return events[:_MAX_RARE]


def _causal_past(run: RunReport, messages: Sequence[Message], events: Sequence[Event]) -> Iterator[Event | Message]:
    calls = calls_before(run)
    yield from (message for message in messages if message.received_by in calls)
    for event in events:
        if event.kind in MESSAGE_EVENTS or is_test_event(event.kind):
            continue
        if run.call_of.get(event.number) in calls:
            yield event


def distance_ns(at_ns: int, start_ns: int, end_ns: int) -> int:
    """Return the time between a moment and an interval, or 0 if the interval contains the moment."""
    return max(start_ns - at_ns, at_ns - end_ns, 0)


def _is_drawn(event: Event) -> bool:
    if event.host is None or event.kind in ENGINE_EVENTS:
        return False
    return event.kind != INTERACTION and not is_cut_off(event.event)


def _is_minor(message: Message) -> bool:
    """Tell whether a message carries nothing of interest, such as a TCP segment without data."""
    return message.reading is not None and message.reading.is_minor


class TimeWindow(NamedTuple):
    """The content of a picture: the records and faults between two times."""

    start_ns: int
    end_ns: int
    peers: Sequence[str]
    """The peers and relays that are active in the window. Each gets a lane, a horizontal line in the picture."""
    members: Sequence[str]
    """All peers of the scenario."""
    messages: Sequence[Message]
    events: Sequence[Event]
    faults: Sequence[FaultSpan]
    ranks: Mapping[tuple[type, int | None], int]
    """The position of each influence in `Timeline.influences`, keyed by `_record_key`."""

    def rank(self, record: Event | Message) -> int:
        """Return a record's rank among the influences (0 is the most important), or `UNRANKED`."""
        return self.ranks.get(_record_key(record), UNRANKED)


def _record_key(record: Event | Message) -> tuple[type, int | None]:
    """Return a hashable id. A delivered message is identified by the host call that received it."""
    return type(record), record.number if isinstance(record, Event) else record.received_by


class Timeline:
    """The messages, events and faults of a run in chronological order. It does not change after construction.

    Args:
        run: The run.
        only: If not empty, keep only the messages and events of these peers.
        segments: Whether to keep minor messages, such as TCP segments without data.
    """

    def __init__(self, run: RunReport, only: Sequence[str] = (), *, segments: bool = False) -> None:
        self.run = run
        self.only = only
        self.messages = [message for message in run.messages if segments or not _is_minor(message)]
        """Sorted by the time of sending."""
        self.events = [event for event in run.trace.events if _is_drawn(event)]
        if only:
            self.messages = [message for message in self.messages if message.source in only or message.target in only]
            self.events = [event for event in self.events if event.host in only]
        self.members = [peer.id for peer in run.trace.scenario.peers]
        # These lists are parallel to `messages` and `events`, for binary search.
        self._send_times = [message.sent_at_ns for message in self.messages]
        self._event_times = [event.at_ns for event in self.events]
        self.faults = faults_of(run.trace, run.end_ns)
        self.influences = rank_influences(run, self.messages, self.events)
        """The records that can have influenced the first failure, the most important first."""
        self._ranks = {_record_key(influence.record): rank for rank, influence in enumerate(self.influences)}

    def led_to_failure(self, record: Event | Message) -> bool:
        """Tell whether a record can have influenced the first failure."""
        return _record_key(record) in self._ranks

    @property
    def times(self) -> list[int]:
        """The times of all messages and events."""
        return sorted(self._send_times + self._event_times)

    def lanes(self, first: Sequence[str]) -> list[str]:
        """Return the peers and relays of the run that have a lane, beginning with `first`."""
        return list(dict.fromkeys([*first, *self._active_lanes(self.messages, self.events, self.faults)]))

    def _active_lanes(
        self, messages: Sequence[Message], events: Sequence[Event], faults: Sequence[FaultSpan]
    ) -> list[str]:
        active = {event.host for event in events} | {fault.peer for fault in faults}
        for message in messages:
            active.update((message.source, message.target))
            active.update(relay for relay, _ in message.stops)
        relays = (relay.id for relay in self.run.trace.scenario.relays)
        return [lane for lane in (*self.members, *relays) if lane in active]

    def between(self, start_ns: int, end_ns: int) -> TimeWindow:
        """Return the records between two times, inclusive. The window ends early if there are too many."""
        messages = self.messages[_slice_between(self._send_times, start_ns, end_ns)]
        if len(messages) == _MAX_RECORDS:
            end_ns = messages[-1].sent_at_ns
        events = self.events[_slice_between(self._event_times, start_ns, end_ns)]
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
        failure = self.run.first_failure
        last_ns = self.run.end_ns
        if failure is None:
            return None
        end_ns = last_ns if failure.at_ns is None else failure.at_ns
        start_ns = min((fault.start_ns for fault in self.faults), default=end_ns)
        if start_ns >= end_ns:
            return None
        margin_ns = (end_ns - start_ns) // 10
        return max(0, start_ns - margin_ns), min(last_ns, end_ns + margin_ns)

    def _burst(self, at_ns: int) -> TimeWindow:
        """Return the burst of messages around a time. Including a pause would squeeze them into a few pixels."""
        times = self._send_times

        def is_close_to_next(index: int) -> bool:
            return 0 <= index < len(times) - 1 and times[index + 1] - times[index] < _PAUSE_NS

        first = last = max(0, bisect_right(times, at_ns) - 1)
        while last - first < _WINDOW_MESSAGES // 2 and is_close_to_next(first - 1):
            first -= 1
        while last - first < _WINDOW_MESSAGES - 1 and is_close_to_next(last):
            last += 1
        return self.between(times[first], max(times[first] + 1, self.messages[last].ended_at_ns))

    def around(self, start_ns: int | None, end_ns: int | None) -> TimeWindow:
        """Like `between`, but choose a missing bound so that the window has about `_WINDOW_MESSAGES` messages.

        Without any bound, the window shows the first failure, or the start of a run that has passed.
        """
        times = self._send_times or self._event_times
        failure = self.run.first_failure
        if start_ns is not None:
            first = bisect_left(times, start_ns)
        elif end_ns is not None:
            first = bisect_right(times, end_ns) - _WINDOW_MESSAGES
        elif failure is None:
            first = 0
        elif requests_of(self.messages):
            # By the time a service test fails, it is often just polling. Show the first fault instead.
            fault_times = [fault.start_ns for fault in self.faults]
            return self._burst(min([failure.at_ns or self.run.end_ns, *fault_times]))
        else:
            failed_ns = self.run.end_ns if failure.at_ns is None else failure.at_ns
            first = bisect_right(times, failed_ns) - _WINDOW_MESSAGES + _MESSAGES_AFTER_FAILURE
        first = max(0, first)

        if start_ns is None:
            start_ns = times[first] if first < len(times) else 0
            if first == 0:  # a command may precede the first message
                command_times = (event.at_ns for event in self.events if is_command(event))
                start_ns = min(start_ns, next(command_times, start_ns))
        if end_ns is None:
            last = first + _WINDOW_MESSAGES - 1
            end_ns = times[last] if last < len(times) else max(self.run.end_ns, start_ns)
        return self.between(start_ns, end_ns)


def _slice_between(times: Sequence[int], start_ns: int, end_ns: int) -> slice:
    """Return the indices of the first `_MAX_RECORDS` sorted times within an interval."""
    first = bisect_left(times, start_ns)
    return slice(first, min(bisect_right(times, end_ns), first + _MAX_RECORDS))
