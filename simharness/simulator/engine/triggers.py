"""Fires the mutations that wait for an event, such as "crash the peer that wins the third election".

Such a mutation is a *trigger*. When it fires, it enqueues concrete mutations, with a time and a target.

Every event that a host records is counted under its kind. In a run with a driver, some events also count
as a *visit* to their `Site`, so that a fault can follow one particular request.
"""

from collections.abc import Container, Mapping
from heapq import heappush
from typing import Any

from simharness.simulator.engine.queue import MUTATE, TRIGGERED, UNDECLARED, QueueEntry, band, mutations_in
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.triggers import RECORDER, After, Site, Triggered, resolve_targets
from simharness.support.errors import EngineAbort


class _PeerCount:
    """The events of one kind that one peer has recorded."""

    def __init__(self) -> None:
        self.number = 0
        self.latest_ns = 0
        self.latest_index = 0
        """The position of the latest event among all counted events. Unlike times, positions never tie."""


class EventCounts:
    """How often, and how recently, each peer has recorded each event kind or visited each site.

    Queries take an optional `peers` filter, where None means all peers.
    """

    def __init__(self) -> None:
        self._total_events = 0
        self._by_kind: dict[str | Site, dict[str, _PeerCount]] = {}

    def add(self, kind: str | Site, peer: str, at_ns: int) -> None:
        """Count one event."""
        by_peer = self._by_kind.get(kind)
        count = None if by_peer is None else by_peer.get(peer)
        if count is None:
            count = _PeerCount()
            self._by_kind.setdefault(kind, {})[peer] = count
        self._total_events += 1
        count.number += 1
        count.latest_ns = at_ns
        count.latest_index = self._total_events

    def kinds(self) -> tuple[str, ...]:
        """Return the event kinds that have occurred, without the sites."""
        return tuple([kind for kind in self._by_kind if isinstance(kind, str)])

    def number(self, kind: str | Site, peers: Container[str] | None = None) -> int:
        """Return how many events of this kind `peers` have recorded."""
        return sum(count.number for count in self._counts_by_peer(kind, peers).values())

    def latest(self, kind: str | Site, peers: Container[str] | None = None) -> tuple[int, str]:
        """Return the time and peer of the latest event of this kind among `peers`. There must be one."""
        counts = self._counts_by_peer(kind, peers)
        latest_peer = max(counts, key=lambda peer: counts[peer].latest_index)
        return counts[latest_peer].latest_ns, latest_peer

    def _counts_by_peer(self, kind: str | Site, peers: Container[str] | None) -> dict[str, _PeerCount]:
        counts = self._by_kind.get(kind, {})
        if peers is None:
            return counts
        return {peer: count for peer, count in counts.items() if peer in peers}


class Triggers:
    """The triggers of one run. They push their mutations onto `heap`. `kinds` has the host kind of each peer."""

    def __init__(self, heap: list[QueueEntry], kinds: Mapping[str, str]) -> None:
        self._heap = heap
        self._kinds = kinds
        self.counts = EventCounts()
        self.site_class: type[Site] | None = None
        """Set by a driver, to have visits counted."""
        self.fired: list[tuple[Triggered, Mutation]] = []
        """A (trigger, mutation) pair for each mutation that a trigger has enqueued."""
        self._triggers: list[tuple[Triggered, range]] = []
        """All triggers, fired or not, each with the sequence numbers reserved for its mutations."""
        self._without_target: list[Triggered] = []
        """The triggers that fired but matched no peer or link."""
        self._latest_visits: dict[Site, dict[str, Any]] = {}
        self._next_sequence = next(band(TRIGGERED))

    def add(self, triggered: Triggered, earliest_ns: int, now_ns: int) -> None:
        """Add a trigger, and fire it if it waits for the latest event. It must not be due before `earliest_ns`."""
        # Reserve sequence numbers now, so that triggers sort in the order in which they were added.
        # A trigger expands to at most one mutation per peer.
        sequences = range(self._next_sequence, self._next_sequence + len(self._kinds))
        self._next_sequence = sequences.stop
        self._triggers.append((triggered, sequences))
        after = triggered.after
        if after.nth == self._count_occurrences(triggered):
            event_ns, host_id = self.counts.latest(after.counted, after.peers)
            if event_ns + after.delay_ns < earliest_ns:
                raise EngineAbort(rule="inject-in-the-past", detail=f"{after} is over", at_ns=now_ns)
            self._fire(triggered, sequences, event_ns, host_id)

    def observe(self, host_id: str, kind: str, event: dict[str, Any], now_ns: int) -> None:
        """Count an event that a host has just recorded, and fire the triggers that wait for it."""
        self.counts.add(kind, host_id, now_ns)
        if self._triggers:
            self._fire_due(host_id, kind, now_ns)
        if self.site_class is not None and kind == self.site_class.event_kind:
            site = self.site_class.of_event(event)
            if site is not None:
                self._latest_visits[site] = event
                self.counts.add(site, host_id, now_ns)
                self._fire_due(host_id, site, now_ns)

    def _fire_due(self, host_id: str, kind: str | Site, now_ns: int) -> None:
        for triggered, sequences in self._triggers:
            if self._is_due(triggered.after, host_id, kind, now_ns, ahead=0):
                self._fire(triggered, sequences, now_ns, host_id)

    def _is_due(self, after: After, host_id: str, kind: str | Site, now_ns: int, ahead: int) -> bool:
        """Tell whether an event of this kind and host fires a trigger.

        `ahead` is 0 for the event that was counted last, 1 for the next such event, and so on.
        """
        return (
            after.counted == kind
            and (after.peers is None or host_id in after.peers)
            and after.nth == self.counts.number(kind, after.peers) + ahead
            and (after.until_ns is None or now_ns <= after.until_ns)
        )

    def _fire(self, triggered: Triggered, sequences: range, event_ns: int, host_id: str) -> None:
        """Enqueue a trigger's concrete mutations, for the event that `host_id` recorded at `event_ns`."""
        fault = triggered.mutation
        site = triggered.after.site
        at_ns = event_ns + triggered.after.delay_ns
        if site is not None:
            fault = site.aim(fault, self._latest_visits[site])

        mutations = resolve_targets(fault, at_ns, host_id, self._kinds)
        if not mutations:
            self._without_target.append(triggered)
        for sequence, mutation in zip(sequences, mutations, strict=False):
            heappush(self._heap, (mutation.at_ns, sequence, MUTATE, mutation, UNDECLARED))
            self.fired.append((triggered, mutation))

        if site is not None and (side_effect := site.side_effect(fault, self._latest_visits[site], at_ns)):
            heappush(self._heap, (at_ns, sequences[-1], MUTATE, side_effect, UNDECLARED))

    def will_kill(self, peer_id: str, site: Site, ahead: int, now_ns: int) -> bool:
        """Implement `Engine.is_killed_at`."""
        return any(
            self._is_due(triggered.after, peer_id, site, now_ns, ahead) and _kills_recorder_at_once(triggered, peer_id)
            for triggered, _ in self._triggers
        )

    def forget_waiting(self) -> tuple[Triggered, ...]:
        """Implement `Engine.forget_triggered`."""
        self._triggers = [
            (triggered, sequences)
            for triggered, sequences in self._triggers
            if triggered.after.nth <= self._count_occurrences(triggered)
        ]
        return tuple([triggered for triggered, _ in self._triggers])

    def not_applied(self) -> tuple[str, ...]:
        """Implement `Engine.not_applied`."""
        reasons = [(triggered, "the peers on its two sides are the same") for triggered in self._without_target]
        for triggered, _ in self._triggers:
            occurrences = self._count_occurrences(triggered)
            if occurrences < triggered.after.nth:
                how_often = "once" if occurrences == 1 else f"{occurrences} times"
                reasons.append((triggered, f"the event occurred {how_often}"))
            elif not self._has_fired(triggered):
                reasons.append((triggered, "the event occurred after its until_ns"))
        still_queued = mutations_in(self._heap)
        for triggered, mutation in self.fired:
            if any(queued is mutation for queued in still_queued):
                reasons.append((triggered, "it was due after the end of the run"))
        return tuple(
            f"{kind_of(triggered.mutation)} after event {triggered.after.nth} of kind {triggered.after.counted} "
            f"was not applied: {reason}"
            for triggered, reason in reasons
        )

    def _count_occurrences(self, triggered: Triggered) -> int:
        return self.counts.number(triggered.after.counted, triggered.after.peers)

    def _has_fired(self, triggered: Triggered) -> bool:
        return triggered in self._without_target or any(triggered is fired for fired, _ in self.fired)


def _kills_recorder_at_once(triggered: Triggered, recorder: str) -> bool:
    """Tell whether a trigger kills the peer that records its event, in the same instant."""
    fault = triggered.mutation
    if triggered.after.delay_ns or not fault.is_crash():
        return False
    # A `Restart` takes its peers down in turn, so only the first counts.
    victims = fault.peers_hit()
    return bool(victims) and victims[0] in (RECORDER, recorder)
