"""Work out from the injected faults whether the coordinator (the hub) must have heard from a worker.

`TrainStepOrderChecker` calls a rollback needless only if the hub must have known of a later state. The
hub's own account cannot be trusted for that, because the hub is under test. An
interruption that this module overlooks can get a correct hub blamed.

For example, with ticks of 10 ms and a latency of 1 ms, the hub must know at 500 ms what a worker held at
459 ms. If a partition between them healed only at 470 ms, the hub need not know anything yet.

A *mutation* is an injected fault or its repair, with the fields of its table in the scenario file. Each
relevant fault has one of four effects:

- It disconnects a worker until a later repair: `_dead`, `_leaving` and `_partitioned`.
- It disconnects a worker until a known time: `_interrupt_until`. A repair calls this too.
- It only makes heartbeats slower: `_extra_delays`.
- It may queue heartbeats for an unknown time: `_backlogs`. The engine's records of their delivery then decide.
"""

from typing import Any, Final, NamedTuple

from simharness.extension import Payload, int_field
from simharness.systems.training.checkers.job_facts import TrainingFacts

_HEARTBEAT_TICKS: Final = 2
"""The longest time between two heartbeats of a connected worker. A lease lasts at least three ticks."""
STEADY_TICKS: Final = 4
"""Two ticks for the hub to receive a heartbeat, and two during which a hub only listens after its start."""
_MAX_JITTER_STDDEVS: Final = 3
"""Jitter is bounded by 2.886 standard deviations (§5.4)."""
_UNCHANGED_X100: Final = 100
"""The factor 1. Faults give their factors in hundredths."""


class _ExtraDelay(NamedTuple):
    """A latency spike or relay buffer on a worker's link to the hub."""

    until_ns: int
    factor_x100: int
    floor_ns: int


class _Heartbeat(NamedTuple):
    sent_ns: int
    delivered_ns: int


class HubConnectivity:
    """Tracks since when each worker and the hub have both been running and connected.

    Pass every mutation to `follow` and every heartbeat to `add_heartbeat`, in time order, and query with
    `known_before_ns`. A link that loses any messages counts as disconnected, and so does an indirect route.
    """

    def __init__(self, facts: TrainingFacts) -> None:
        self._hub = facts.hub
        self._facts = facts
        self._connected_since_ns = {worker: 0 for worker, link in facts.links.items() if not link.loss_prob_ppm}
        """When each worker's latest interruption ends, possibly in the future. Only reliable links appear."""
        self._dead: set[str] = set()
        self._leaving: set[str] = set()
        """Workers that were asked to stop. We cannot tell when they do, so a resurrection may be a no-op."""
        self._partitioned: list[str] = []
        self._extra_delays: dict[str, list[_ExtraDelay]] = {}
        self._backlogs: dict[str, int] = {}
        """The workers whose link may have a backlog, each with the end of its latest bandwidth drop."""
        self._last_heartbeats: dict[str, _Heartbeat] = {}

    def follow(self, at_ns: int, mutation: Payload) -> str | None:
        """Apply a mutation. Return the peer that may have lost its memory through it, if any."""
        peer = str(mutation.get("peer"))
        match mutation.get("kind"):
            case "partition" | "one_way_cut":
                self._apply_cut(mutation)
            case "heal":
                for worker in self._partitioned:
                    self._interrupt_until(worker, at_ns)
                self._partitioned.clear()
            case "peer_kill":
                self._dead.add(peer)
            case "process_signal" if peer == self._hub:
                self._dead.add(peer)  # unlike a worker, the hub stops at once
            case "process_signal" if peer not in self._dead:
                self._leaving.add(peer)
            case "peer_resurrect":
                return self._resurrect(peer, at_ns, preserve_state=mutation.get("preserve_state") is True)
            case "clock_offset" if peer == self._hub:
                # The jump may expire all of the hub's leases at once.
                self._interrupt_until(peer, at_ns)
            case _ if "duration_ns" in mutation:
                self._apply_timed_fault(at_ns + int_field(mutation, "duration_ns"), mutation)
        return None

    def _resurrect(self, peer: str, at_ns: int, *, preserve_state: bool) -> str | None:
        """Apply a resurrection, and return the peer if it may have lost its memory."""
        may_have_lost_memory = peer in self._leaving
        if peer in self._dead:
            self._dead.remove(peer)
            self._leaving.discard(peer)
            self._interrupt_until(peer, at_ns)
            if not preserve_state:
                may_have_lost_memory = True
        return peer if may_have_lost_memory else None

    def _apply_timed_fault(self, until_ns: int, mutation: Payload) -> None:
        """Apply a fault that ends by itself at `until_ns`."""
        match mutation.get("kind"):
            case "peer_pause":
                self._interrupt_until(str(mutation.get("peer")), until_ns)
            case "message_loss" | "message_delay" if mutation.get("message_kind") == "HEARTBEAT":
                self._interrupt_until(self._hub, until_ns)
            case "loss_burst" if int_field(mutation, "prob_ppm"):
                for worker in self._affected_workers(mutation):
                    self._interrupt_until(worker, until_ns)
            case "bandwidth_drop" if int_field(mutation, "factor_x100") > _UNCHANGED_X100:
                for worker in self._affected_workers(mutation):
                    self._backlogs[worker] = max(until_ns, self._backlogs.get(worker, 0))
            case "latency_spike" | "relay_buffer":
                factor_x100 = max(_UNCHANGED_X100, int_field(mutation, "factor_x100"))
                effect = _ExtraDelay(until_ns, factor_x100, int_field(mutation, "floor_ns"))
                for worker in self._affected_workers(mutation):
                    self._extra_delays.setdefault(worker, []).append(effect)

    def add_heartbeat(self, worker: str, sent_ns: int, delivered_ns: int) -> None:
        """Note a heartbeat that has reached the hub. A backlog is over once a heartbeat after the drop is on time."""
        if worker in self._backlogs and worker in self._connected_since_ns:
            if self._is_overdue(worker, delivered_ns):
                self._interrupt_until(worker, delivered_ns)
            is_on_time = delivered_ns - sent_ns <= self._tick_ns(worker) + self._max_latency_ns(worker, delivered_ns)
            if is_on_time and sent_ns >= self._backlogs[worker]:
                del self._backlogs[worker]
        self._last_heartbeats[worker] = _Heartbeat(sent_ns, delivered_ns)

    def known_before_ns(self, worker: str, now_ns: int) -> int | None:
        """Return a time such that the hub must know by now what the worker held then.

        This is `now_ns` minus `STEADY_TICKS` ticks and the longest message delay, or earlier if heartbeats
        are queued. Return None if the connection has been interrupted recently.
        """
        connected_ns = self._connected_since_ns.get(worker)
        is_unreachable = worker in self._partitioned or worker in self._dead or worker in self._leaving
        if connected_ns is None or is_unreachable or self._hub in self._dead:
            return None
        tick_ns = self._tick_ns(worker)
        margin_ns = STEADY_TICKS * tick_ns
        before_ns = now_ns - margin_ns - self._max_latency_ns(worker, now_ns - margin_ns)
        if connected_ns > before_ns:
            return None
        if worker not in self._backlogs:
            return before_ns
        if self._is_overdue(worker, now_ns):
            return None
        # The last heartbeat may have arrived in this very instant, after the hub's decision.
        return min(before_ns, self._last_heartbeats[worker].sent_ns - tick_ns)

    def _is_overdue(self, worker: str, now_ns: int) -> bool:
        """Tell whether the hub has had no heartbeat from a worker for so long that its lease may expire."""
        last = self._last_heartbeats.get(worker)
        return last is None or now_ns - last.delivered_ns > _HEARTBEAT_TICKS * self._tick_ns(worker)

    def _tick_ns(self, worker: str) -> int:
        return max(self._facts.ticks_ns[self._hub], self._facts.ticks_ns[worker])

    def _max_latency_ns(self, worker: str, since_ns: int) -> int:
        """Return the longest delay from a worker to the hub for messages that arrive after `since_ns`."""
        link = self._facts.links[worker]
        normal_max_ns = link.latency_ns + _MAX_JITTER_STDDEVS * link.jitter_stddev_ns
        if link.reorder_prob_ppm:
            normal_max_ns *= 2  # a reordered message is delayed a second time
        worst_ns = normal_max_ns
        for effect in self._extra_delays.get(worker, ()):
            delay_ns = max(normal_max_ns * effect.factor_x100 // _UNCHANGED_X100, effect.floor_ns)
            if effect.until_ns + delay_ns > since_ns:
                worst_ns = max(worst_ns, delay_ns)
        return worst_ns + link.cold_dial_penalty_ns

    def _apply_cut(self, mutation: Payload) -> None:
        """Mark the workers whose messages can no longer reach the hub."""
        side_a = _read_peer_ids(mutation.get("peers_a"))
        side_b = _read_peer_ids(mutation.get("peers_b"))
        directions = [(side_a, side_b)]
        if mutation.get("kind") == "partition":
            directions.append((side_b, side_a))
        for senders, receivers in directions:
            if self._hub in receivers:
                self._partitioned += [worker for worker in senders if worker in self._connected_since_ns]

    def _interrupt_until(self, peer: str, at_ns: int) -> None:
        """Note an interruption that lasts until `at_ns`. An interruption of the hub affects all workers."""
        affected = list(self._connected_since_ns) if peer == self._hub else [peer]
        for worker in affected:
            if worker in self._connected_since_ns:
                self._connected_since_ns[worker] = max(self._connected_since_ns[worker], at_ns)

    def _affected_workers(self, mutation: Payload) -> list[str]:
        """Return the workers whose link to the hub a mutation names."""
        links = mutation.get("links")
        if not isinstance(links, list | tuple):
            return []
        return [str(link.get("from")) for link in links if isinstance(link, dict) and link.get("to") == self._hub]


def _read_peer_ids(value: Any) -> tuple[str, ...]:
    return tuple([str(item) for item in value]) if isinstance(value, list | tuple) else ()
