"""Chooses the part of a run that its picture shows."""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from simharness.model.call_trace import Message
from simharness.model.checks import Event
from simharness.model.records import ENGINE_EVENTS
from simharness.view.influences import rank_influences
from simharness.view.run_story import Fault, RunView, faults_of

FAR: Final = 1 << 30
"""The rank of what did not lead to the failure."""
_SHOWN: Final = 60
"""The approximate number of messages in the picture."""
_AFTER: Final = 15
"""The number of them after the first failure."""
_MAX_ITEMS: Final = 2_000
"""The most messages and events in one picture, and the most rows of the table."""


def is_minor(message: Message) -> bool:
    """Tell whether a message carries nothing of interest, such as a TCP segment without data."""
    return message.reading is not None and message.reading.is_minor


class Window(NamedTuple):
    """The content of a picture: the records between two times, and the peers and relays that have a lane."""

    start_ns: int
    end_ns: int
    peers: Sequence[str]
    members: Sequence[str]
    """All peers of the scenario."""
    messages: Sequence[Message]
    events: Sequence[Event]
    faults: Sequence[Fault]
    ranks: Mapping[tuple[type, int | None], int]
    """The ranks of events and messages among what led to the failure, from 0 on."""

    def rank(self, record: Event | Message) -> int:
        """Return the rank of an event or message among what led to the failure."""
        return self.ranks.get(_key(record), FAR)


def _key(record: Event | Message) -> tuple[type, int | None]:
    return type(record), record.number if isinstance(record, Event) else record.received_by


class Timeline:
    """The messages, events and faults of a run, or only those of some peers, in the order of time.

    Messages that carry nothing of interest are left out, unless there are to be `segments`.
    """

    def __init__(self, story: RunView, only: Sequence[str] = (), *, segments: bool = False) -> None:
        self.story, self.only = story, only
        self.messages = [
            one
            for one in story.messages
            if (not only or one.source in only or one.target in only) and (segments or not is_minor(one))
        ]
        """In the order of their sending."""
        self.events = [
            line
            for line in story.trace.events
            if line.host is not None and line.kind not in ENGINE_EVENTS and (not only or line.host in only)
        ]
        self.members = [peer.id for peer in story.trace.scenario.peers]
        self._sent = [message.sent_at_ns for message in self.messages]
        self._recorded = [line.at_ns for line in self.events]
        self.faults = faults_of(story.trace, story.end_ns)
        self.influences = rank_influences(story, self.messages, self.events)
        """What can have influenced the first failure, the most important first."""
        self._ranks = {_key(each.shown): rank for rank, each in enumerate(self.influences)}

    def led_to_failure(self, record: Event | Message) -> bool:
        """Tell whether a record can have influenced the first failure."""
        return _key(record) in self._ranks

    @property
    def moments(self) -> list[int]:
        """The times of all messages and events."""
        return sorted(self._sent + self._recorded)

    def places(self, first: Sequence[str]) -> list[str]:
        """Return the peers and relays of the run that a picture shows, and `first` those that are given."""
        return list(dict.fromkeys([*first, *self._places(self.messages, self.events, self.faults)]))

    def _places(self, messages: Sequence[Message], events: Sequence[Event], faults: Sequence[Fault]) -> list[str]:
        seen = {peer for message in messages for peer in (message.source, message.target, *dict(message.stops))}
        seen |= {line.host for line in events if line.host} | {fault.peer for fault in faults if fault.peer}
        relays = (relay.id for relay in self.story.trace.scenario.relays)
        return [place for place in (*self.members, *relays) if place in seen]

    def between(self, start_ns: int, end_ns: int) -> Window:
        """Return the records between two times."""
        messages = self.messages[bisect_left(self._sent, start_ns) : bisect_right(self._sent, end_ns)][:_MAX_ITEMS]
        if len(messages) == _MAX_ITEMS:
            end_ns = messages[-1].sent_at_ns
        events = self.events[bisect_left(self._recorded, start_ns) : bisect_right(self._recorded, end_ns)][:_MAX_ITEMS]
        if len(events) == _MAX_ITEMS:
            end_ns = events[-1].at_ns
        faults = [fault for fault in self.faults if fault.start_ns <= end_ns and fault.end_ns >= start_ns]
        return Window(
            start_ns,
            end_ns,
            self._places(messages, events, faults),
            self.members,
            messages,
            events,
            faults,
            self._ranks,
        )

    def around(self, start_ns: int | None, end_ns: int | None, *, focus_ns: int | None = None) -> Window:
        """Return the records between two times. A time that is None is chosen so that there are about 60 messages.

        They are around `focus_ns`, or else around the first failure.
        """
        sent, failure, last_ns = self._sent or self._recorded, self.story.first_failure, self.story.end_ns
        if start_ns is not None:
            first = bisect_left(sent, start_ns)
        elif end_ns is not None:
            first = bisect_right(sent, end_ns) - _SHOWN
        elif focus_ns is not None:
            first = bisect_left(sent, focus_ns) - _AFTER
        elif failure is not None:
            first = bisect_right(sent, last_ns if failure.at_ns is None else failure.at_ns) - _SHOWN + _AFTER
        else:
            first = 0
        first = max(0, first)
        if start_ns is None:
            start_ns = sent[first] if first < len(sent) else 0
        if end_ns is None:
            end_ns = sent[first + _SHOWN - 1] if first + _SHOWN <= len(sent) else max(last_ns, start_ns)
        return self.between(start_ns, end_ns)
