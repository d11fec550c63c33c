"""The watch workload. Each client both publishes and subscribes. An *event* is a pair of a position and a value."""

import random
from collections.abc import Hashable, Sequence
from itertools import combinations
from typing import Any, NamedTuple

from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.recording_client import RecordingClient
from simharness.services.guest.workloads.workload import (
    Workload,
    possible_arguments,
    successful,
    violation,
    with_argument,
)
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation


class _Event(NamedTuple):
    position: Any
    value: int
    watch: Operation
    """The operation that has returned it."""


class Watch(Workload):
    """All subscribers see the acknowledged writes in one order, without gaps or repeats.

    A write that has returned before another begins must also come first. The client class has these methods:

    - `publish(value)` writes an integer to the watched key, topic or stream.
    - `watch(after)` returns the next events, as a list of `(position, value)`, which is empty if none arrives soon.
      A position is an integer or a string, such as a revision or an offset. `after` is that of the subscriber's latest
      event, or None for the beginning. A client may keep a subscription open, and use `after` only to create it.

    Source: the guarantees "ordered", "unique", "reliable" and "resumable" of etcd's watch API.

    Example:
        >>> workload = sim.workloads.Watch()
    """

    calls = (Call("publish", ("value",)), Call("watch", ("after",), returns=list[tuple[int | str, int]]))

    def step(self, client: RecordingClient) -> None:
        """Publish a value, or take the next events."""
        if random.getrandbits(1):
            client.publish(client.unique_value())
        else:
            _watch(client)

    def finish(self, client: RecordingClient) -> bool:
        """Take all remaining events, and return whether the subscriber has seen each acknowledged write."""
        for _ in range(len(possible_arguments(client.history, "publish")) + 1):  # a broken stream may never end
            if not _watch(client):
                break
        history = client.history
        seen = {event.value for event in _events_of(history, client.name)}
        return all(publish.argument in seen for publish in successful(history, "publish"))

    def judge(self, history: Sequence[Operation]) -> Judgement:
        """Check the events of each subscriber, compare the subscribers, and look for writes that they all miss."""
        subscribers = dict.fromkeys(watch.client for watch in successful(history, "watch"))
        streams = {subscriber: _events_of(history, subscriber) for subscriber in subscribers}
        violations = [_wrong_event(history, events) for events in streams.values()]
        violations += [_divergence(history, first, second) for first, second in combinations(streams.values(), 2)]
        violations += [_missed_write(history, subscriber, events) for subscriber, events in streams.items()]
        passed = Judgement("Pass", f"{len(streams)} subscribers see all acknowledged writes in one order")
        return next((judgement for judgement in violations if judgement is not None), passed)


def _watch(client: RecordingClient) -> list[Any]:
    events = _events_of(client.history, client.name)
    return client.watch(events[-1].position if events else None)  # type: ignore[no-any-return]  # see `calls`


def _events_of(history: Sequence[Operation], subscriber: Hashable) -> list[_Event]:
    watches = [watch for watch in successful(history, "watch") if watch.client == subscriber]
    return [_Event(position, value, watch) for watch in watches for position, value in watch.result]


def _wrong_event(history: Sequence[Operation], events: Sequence[_Event]) -> Judgement | None:
    """Return a violation for the first event that was not published, is repeated, or comes too late."""
    publishes = {operation.argument: operation for operation in history if operation.call == "publish"}
    for index, event in enumerate(events):
        subscriber = event.watch.client
        publish = publishes.get(event.value)
        if publish is None or publish.is_refused:
            note = f"{subscriber} sees {event.value}, which was not published"
            return violation(note, *with_argument(history, "publish", event.value), event.watch)
        for earlier in events[:index]:
            if earlier.value == event.value:
                return violation(f"{subscriber} sees {event.value} twice", publish, earlier.watch, event.watch)
            if publish.end is not None and publish.end < publishes[earlier.value].start:
                note = f"{subscriber} sees {earlier.value} before {event.value}, which was published earlier"
                return violation(note, publish, publishes[earlier.value], earlier.watch, event.watch)
    return None


def _missed_write(history: Sequence[Operation], subscriber: Hashable, events: Sequence[_Event]) -> Judgement | None:
    seen = {event.value for event in events}
    for publish in successful(history, "publish"):
        if publish.argument not in seen:
            later_values = [other.argument for other in successful(history, "publish") if other.start > publish.end]
            skipping = [event.watch for event in events if event.value in later_values]
            watches = [watch for watch in successful(history, "watch") if watch.client == subscriber]
            note = f"{subscriber} never sees the acknowledged write {publish.argument}"
            return violation(note, publish, skipping[0] if skipping else watches[-1])
    return None


def _divergence(history: Sequence[Operation], first: Sequence[_Event], second: Sequence[_Event]) -> Judgement | None:
    """Return a violation unless one subscriber's values are a prefix of the other's."""
    for number, (one, other) in enumerate(zip(first, second, strict=False), 1):
        if one.value != other.value:
            publishes = with_argument(history, "publish", one.value) + with_argument(history, "publish", other.value)
            note = f"event {number} is {one.value} for {one.watch.client}, but {other.value} for {other.watch.client}"
            return violation(f"the subscribers disagree: {note}", *publishes, one.watch, other.watch)
    return None
