"""Selects the records (messages and events) of a run that a report should show.

`Timeline` cuts the run into time windows that are small enough for a picture. It also holds the
influences: the records in the causal past of the first failure. A run can have thousands of those,
so `rank_influences` uses heuristics to put the ones that are most likely to explain the failure first.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from simharness.report.story.event_meaning import Role, meaning_of
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.influences import rank_influences
from simharness.report.story.record_text import is_command, request_count
from simharness.report.story.run_report import RunReport
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.engine.records import ENGINE_EVENTS
from simharness.simulator.scenario.checks import Event
from simharness.support.units import NS_PER_MS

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


def distance_ns(at_ns: int, start_ns: int, end_ns: int) -> int:
    """Return the time between a moment and an interval, or 0 if the interval contains the moment."""
    return max(start_ns - at_ns, at_ns - end_ns, 0)


def _is_drawn(event: Event) -> bool:
    if event.host is None or event.kind in ENGINE_EVENTS:
        return False
    return meaning_of(event.event).role is not Role.HIDDEN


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
        faults: Its faults.
        only: If not empty, keep only the messages and events of these peers.
        segments: Whether to keep minor messages, such as TCP segments without data.
    """

    def __init__(
        self, run: RunReport, faults: Sequence[FaultSpan], only: Sequence[str] = (), *, segments: bool = False
    ) -> None:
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
        self.faults = faults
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
        """Return the span from the first fault to the first failure, with a margin.

        Return None if no fault precedes a failure. Do so too if the first fault is instant, since a long span would hide it.
        """
        failure = self.run.first_failure
        last_ns = self.run.end_ns
        if failure is None or (self.faults and self.faults[0].is_instant):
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
        elif any(map(request_count, self.messages)):
            # By the time a run with requests fails, its clients are often just polling. Show the first fault instead.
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
