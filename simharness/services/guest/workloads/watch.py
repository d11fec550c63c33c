"""The watch workload. Each client both publishes and subscribes.

A *change* is a `publish` or a `delete`. An *event* is a pair of a position and a value, which is negative for a deletion.
After a compaction, a subscriber has a *gap*: positions whose events it cannot get.
"""

import random
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from itertools import combinations
from typing import Any, NamedTuple

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import Workload, deletable_values, successful, violation
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation


class _Event(NamedTuple):
    position: Any
    value: int
    watch: Operation
    """The operation that has returned it."""


class _Gap(NamedTuple):
    after: int | None
    """The last position before it, or None at the beginning."""
    last: int
    watch: Operation

    def has(self, position: int) -> bool:
        return (self.after is None or self.after < position) and position <= self.last


class _Stream(NamedTuple):
    """What one subscriber has got."""

    events: list[_Event]
    gaps: list[_Gap]
    watches: list[Operation]


class Watch(Workload):
    """All subscribers see the acknowledged changes in one order, without gaps or repeats.

    A change that has returned before another begins must also come first. The client class has these methods:

    - `publish(value)` writes an integer to the watched key, topic or stream.
    - `watch(after)` returns the next events, as a list of `(position, value)`, which is empty if none arrives soon.
      A position is an integer or a string, such as a revision or an offset. `after` is that of the subscriber's latest
      event, or None for the beginning. A client may keep a subscription open, and use `after` only to create it.
    - `delete(value)` is optional. It deletes what `publish` has written, and its event is `(position, -value)`.

    Source: the guarantees "ordered", "unique", "reliable" and "resumable" of etcd's watch API.

    Args:
        compaction: Whether the system may discard old events. `watch` then returns `(position, None)` if the events up to
            that position are gone, and positions must be rising integers. Only this lets a preset compact.

    Example:
        >>> workload = sim.workloads.Watch()
    """

    calls = (
        Call("publish", ("value",)),
        Call("watch", ("after",), returns=list[tuple[int | str, int]]),
        Call("delete", ("value",), is_optional=True),
    )

    def __init__(self, *, compaction: bool = False) -> None:
        self.allows_compaction = compaction
        if compaction:
            watch = Call("watch", ("after",), returns=list[tuple[int, int | None]])
            self.calls = tuple([watch if call.name == watch.name else call for call in self.calls])  # type: ignore[assignment]  # three calls

    def step(self, client: RecordingClient) -> None:
        """Publish or delete a value, or take the next events."""
        if not random.getrandbits(1):
            _watch(client)
        elif hasattr(client, "delete") and not random.randrange(3) and (values := deletable_values(client, "publish")):
            client.delete(random.choice(values))
        else:
            client.publish(client.unique_value())

    def finish(self, client: RecordingClient) -> bool:
        """Take all remaining events, and return whether the subscriber has seen each acknowledged change."""
        for _ in range(len(_changes(client.history)) + 2):  # a broken stream may never end
            if not _watch(client):
                break
        history = client.history
        streams = _streams(history)
        return not _missed_changes(_changes(history), streams[client.name], streams.values())

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Check the events of each subscriber, compare the subscribers, and look for changes that they all miss."""
        changes = _changes(history)
        streams = _streams(history)
        violations = [_wrong_event(changes, stream.events) for stream in streams.values()]
        violations += [_divergence(changes, first, second) for first, second in combinations(streams.values(), 2)]
        violations += [_miss(changes, stream, streams.values()) for stream in streams.values()]
        if (judgement := next((each for each in violations if each is not None), None)) is not None:
            return judgement
        if _are_mostly_gaps(changes, streams.values()):
            next_step = "Return `(position, None)` only for events that are gone"
            return Judgement("Inconclusive", "the subscribers got mostly gaps", next_step=next_step, is_vacuous=True)
        return Judgement("Pass", f"{len(streams)} subscribers see all acknowledged writes in one order")


def _watch(client: RecordingClient) -> list[Any]:
    watches = [watch for watch in successful(client.history, "watch") if watch.client == client.name and watch.result]
    return client.watch(watches[-1].result[-1][0] if watches else None)  # type: ignore[no-any-return]  # see `calls`


def _changes(history: Iterable[Operation]) -> dict[int, Operation]:
    """Return all changes, whatever their outcome, by the value of their event."""
    signs = {"publish": 1, "delete": -1}
    return {signs[change.call] * change.argument: change for change in history if change.call in signs}


def _streams(history: Iterable[Operation]) -> dict[Hashable, _Stream]:
    streams: dict[Hashable, _Stream] = {}
    for watch in successful(history, "watch"):
        stream = streams.setdefault(watch.client, _Stream([], [], []))
        stream.watches.append(watch)
        after = watch.argument
        for position, value in watch.result:
            if value is None:
                stream.gaps.append(_Gap(after, position, watch))
            else:
                stream.events.append(_Event(position, value, watch))
            after = position
    return streams


def _are_mostly_gaps(changes: Mapping[int, Operation], streams: Collection[_Stream]) -> bool:
    """Tell whether no subscriber has got past a gap, and most acknowledged changes have reached none."""
    gaps = [(gap, stream) for stream in streams for gap in stream.gaps]
    if not gaps or any(event.position > gap.last for gap, stream in gaps for event in stream.events):
        return False
    seen = {event.value for stream in streams for event in stream.events}
    acknowledged = {value for value, change in changes.items() if change.is_ok}
    return not seen or len(acknowledged - seen) > len(seen)


def _name_of(value: int) -> str:
    return str(value) if value > 0 else f"the deletion of {-value}"


def _operations_for(changes: Mapping[int, Operation], *values: int) -> list[Operation]:
    return [changes[value] for value in values if value in changes]


def _wrong_event(changes: Mapping[int, Operation], events: Sequence[_Event]) -> Judgement | None:
    """Return a violation for the first event that has no change, is repeated, or comes too late."""
    for index, event in enumerate(events):
        subscriber = event.watch.client
        name = _name_of(event.value)
        change = changes.get(event.value)
        if change is None or change.is_refused:
            note = f"{subscriber} sees {name}, which was not {'published' if event.value > 0 else 'requested'}"
            return violation(note, *_operations_for(changes, event.value), event.watch)
        for earlier in events[:index]:
            if earlier.value == event.value:
                return violation(f"{subscriber} sees {name} twice", change, earlier.watch, event.watch)
            if _precedes(change, changes[earlier.value]):
                note = f"{subscriber} sees {_name_of(earlier.value)} before {name}, which was published earlier"
                return violation(note, change, changes[earlier.value], earlier.watch, event.watch)
    return None


def _precedes(first: Operation, second: Operation) -> bool:
    return first.end is not None and first.end < second.start


def _missed_changes(changes: Mapping[int, Operation], stream: _Stream, streams: Iterable[_Stream]) -> list[int]:
    """Return the values of the acknowledged changes that a subscriber has not seen, and that none of its gaps explains."""
    positions = {event.value: event.position for other in streams for event in other.events if event.value in changes}
    seen = {event.value for event in stream.events}

    def may_be_in(gap: _Gap, value: int) -> bool:
        change = changes[value]
        if _precedes(gap.watch, change):
            return False
        if value in positions:
            return gap.has(positions[value])
        # No subscriber has seen it, so only the times of the changes tell where it is.
        return not any(
            (position >= gap.last and _precedes(changes[other], change))
            or (gap.after is not None and position <= gap.after + 1 and _precedes(change, changes[other]))
            for other, position in positions.items()
        )

    unseen = [value for value, change in changes.items() if change.is_ok and value not in seen]
    return [value for value in unseen if not any(may_be_in(gap, value) for gap in stream.gaps)]


def _miss(changes: Mapping[int, Operation], stream: _Stream, streams: Iterable[_Stream]) -> Judgement | None:
    for value in _missed_changes(changes, stream, streams):
        later = [
            event for event in stream.events if _precedes(changes[value], changes.get(event.value, changes[value]))
        ]
        watch = later[0].watch if later else stream.watches[-1]
        name = f"write {value}" if value > 0 else f"deletion of {-value}"
        return violation(f"{watch.client} never sees the acknowledged {name}", changes[value], watch)
    return None


def _divergence(changes: Mapping[int, Operation], first: _Stream, second: _Stream) -> Judgement | None:
    """Return a violation unless, outside their gaps, one subscriber's values are a prefix of the other's."""

    def comparable(stream: _Stream, other: _Stream) -> list[_Event]:
        return [event for event in stream.events if not any(gap.has(event.position) for gap in other.gaps)]

    for number, (one, other) in enumerate(zip(comparable(first, second), comparable(second, first), strict=False), 1):
        if one.value != other.value:
            views = [f"{_name_of(event.value)} for {event.watch.client}" for event in (one, other)]
            place = (
                f"event {number}" if not (first.gaps or second.gaps) else f"the event from {min(one[0], other[0])} on"
            )
            proof = [*_operations_for(changes, one.value, other.value), one.watch, other.watch]
            return violation(f"the subscribers disagree: {place} is {views[0]}, but {views[1]}", *proof)
    return None
