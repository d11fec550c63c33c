"""Collect the raw counts and time series of a SWIM run, in one pass over its events.

`metrics.extract` turns the result into named metrics. Simulated, live and production runs are all
counted here, so simulated sends are counted the way production would have recorded them.

A *dial* is an attempt to open a connection. An *observer* is a node that holds an opinion (Alive,
Suspect or Dead) about a peer.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from itertools import chain, pairwise
from typing import Any, Final, NamedTuple

from simharness.simulator.bundle.reader import EventLine
from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.systems.swim.production_format.connections import next_of

_MS_PER_S: Final = NS_PER_S // NS_PER_MS


class Transition(NamedTuple):
    """A change in an observer's opinion of a peer."""

    at_s: float
    before: str
    after: str


class _Send(NamedTuple):
    message_kind: str
    key: str
    """The send's key in `EventTotals.sent`."""
    size: int


class EventTotals:
    """The totals of one run. The constructor consumes all events, and nothing changes afterwards.

    Events must be in chronological order. Times are seconds from the start of the run, and sizes
    are in bytes.
    """

    def __init__(self, events: Iterable[EventLine]) -> None:
        self.end_s = 0.0
        self.events_by_kind = Counter[str]()
        self.events_by_host = Counter[str]()
        self.times: dict[str, list[float]] = defaultdict(list)
        """Event times, keyed by `<host>.<event kind>`."""

        # Network
        self.sizes: dict[str, list[float]] = defaultdict(list)
        """The sizes of successful sends, by message kind."""
        self.sent = Counter[str]()
        """Successful sends, keyed by `<message kind> <sender> -> <receiver>`."""
        self.cache_hits = 0
        self.cache_misses = 0
        self.failed_dials = 0
        self.dial_ms: list[float] = []
        self.drop_reasons = Counter[str]()
        self.queues: dict[str, list[tuple[float, float]]] = defaultdict(list)
        """Relay -> (time, queued bytes) after each change."""

        # Membership
        self.transition_reasons = Counter[str]()
        self.opinions: dict[tuple[str, str], list[Transition]] = defaultdict(list)
        """Transitions by (observer, peer)."""
        self.incarnations: dict[str, list[tuple[float, float]]] = defaultdict(list)
        """Host -> (time, new incarnation number) for each increase."""
        self.gossip: dict[str, list[tuple[int, int]]] = defaultdict(list)
        """Host -> (bytes, items) of each gossip payload that it received."""

        # Failure detection
        self.rtt_ms: list[float] = []
        self.timeouts = Counter[str]()
        """Timeouts of `direct` and `indirect` probes."""
        self.suspicions = 0
        self.suspicions_despite_acks = 0
        """Suspicions raised although the last probes in both directions were acknowledged."""
        self.first_dead: dict[str, str] = {}
        """The observer, peer and reason of the first transition to Dead, if there was one."""
        self.first_dead_s: float | None = None
        self.detections: dict[tuple[str, str], float] = {}
        """(killed peer, observer) -> seconds until the observer first declared the peer Dead."""
        self.false_deaths = 0

        # Workers
        self.exits = Counter[str]()
        self.registered: dict[str, tuple[float, str]] = {}
        """Name -> (time, host) of its first registration."""

        # State that is needed only during the pass
        self._dial_started_s: dict[tuple[str, str], float] = {}
        self._killed_at_s: dict[str, float] = {}
        self._probe_results: dict[tuple[str, str], list[tuple[float, bool]]] = defaultdict(list)
        """(observer, target) -> (time, whether it was acknowledged) of each completed probe."""
        self._ping_sent_s: dict[tuple[str, str, int], float] = {}
        """Unanswered direct Pings, by (observer, target, sequence number)."""
        self._awaiting_dial: dict[str, _Send] = {}
        """Each host's latest send that needed a dial. It is retracted if dialling fails."""

        # Look one event ahead, because the event after a send shows what happened to the message.
        for line, following in pairwise(chain(events, (None,))):
            assert line is not None, "only `following` can be None"
            self._count_event(line, following)

    def _count_event(self, line: EventLine, following: EventLine | None) -> None:
        event = line.event
        at_s = line.virtual_time_ns / NS_PER_S
        kind = str(event.get("kind"))
        self.end_s = max(self.end_s, at_s)
        self.events_by_kind[kind] += 1
        host = line.host_id
        match kind:
            case "RelayEnqueue" | "RelayDequeue":
                self.queues[event["relay"]].append((at_s, event["enqueued_bytes"]))
            case "DialStart" | "DialOutcome":
                self._count_dial(kind, event, at_s)
            case "Mutation":
                self._track_kills(event["mutation"], at_s)
            case "DropOnSend" | "DropOnDelivery":
                self.drop_reasons[event["reason"]] += 1
                if event["reason"] == "dial_failed" and event["from"] in self._awaiting_dial:
                    self._retract_send(self._awaiting_dial.pop(event["from"]))
        if host is not None:
            self.events_by_host[host] += 1
            self.times[f"{host}.{kind}"].append(at_s)
            self._count_host_event(host, line, following)

    def _count_host_event(self, host: str, line: EventLine, following: EventLine | None) -> None:
        event = line.event
        at_s = line.virtual_time_ns / NS_PER_S
        match event.get("kind"):
            case "MessageSent":
                self._count_send(host, event, next_of(line, following))
            case "GossipReceived":
                self.gossip[host].append((event["payload_bytes"], event["item_count"]))
            case "SwimIncarnationBumped":
                self.incarnations[host].append((at_s, event["to"]))
            case "SwimProbeSent" | "SwimProbeAcked" | "SwimProbeTimedOut":
                self._count_probe(host, event, at_s)
            case "SwimTransition":
                self._count_transition(host, event, at_s)
            case "worker_exited":
                self.exits[f"{host}: {event.get('reason')}"] += 1
            case "register_name":
                self.registered.setdefault(str(event.get("name")), (at_s, host))

    def _count_send(self, host: str, event: dict[str, Any], following: dict[str, Any]) -> None:
        """Count a send, unless the network refused it immediately: production records only successful writes.

        A write to a full relay succeeds. A live sender learns of the refusal only later.
        """
        if following.get("kind") == "DropOnSend" and following.get("reason") not in ("lossy", "relay_queue_full"):
            return
        message_kind = str(event["message_kind"]).rpartition("::")[2]
        key = f"{message_kind} {host} -> {event['peer']}"
        self.sizes[message_kind].append(event["size"])
        self.sent[key] += 1
        if following.get("kind") == "DialStart":
            self.cache_misses += 1
            self._awaiting_dial[host] = _Send(message_kind, key, event["size"])
        else:
            self.cache_hits += 1

    def _retract_send(self, send: _Send) -> None:
        """Remove a send from the totals, after all its dials have failed."""
        self.sent[send.key] -= 1
        self.sizes[send.message_kind].remove(send.size)
        if not self.sizes[send.message_kind]:
            del self.sizes[send.message_kind]

    def _count_dial(self, kind: str, event: dict[str, Any], at_s: float) -> None:
        edge = (event["from"], event["to"])
        if kind == "DialStart":
            self._dial_started_s[edge] = at_s
            return
        if not event["warm"]:  # A warm connection is an open one.
            self.failed_dials += 1
        if edge in self._dial_started_s:
            self.dial_ms.append((at_s - self._dial_started_s.pop(edge)) * _MS_PER_S)

    def _track_kills(self, mutation: dict[str, Any], at_s: float) -> None:
        match mutation["kind"]:
            case "peer_kill":
                self._killed_at_s[mutation["peer"]] = at_s
            case "peer_resurrect":
                self._killed_at_s.pop(mutation["peer"], None)

    def _count_probe(self, host: str, event: dict[str, Any], at_s: float) -> None:
        """Record the start or the end of a probe.

        Only a direct Ping gives a round-trip time, because an indirect probe makes a detour.
        """
        target = event["target"]
        direct = event["probe_kind"] == "direct"
        probe = (host, target, event["sequence"])
        match event["kind"]:
            case "SwimProbeSent" if direct:
                self._ping_sent_s[probe] = at_s
            case "SwimProbeAcked":
                self._probe_results[host, target].append((at_s, True))
                sent_s = self._ping_sent_s.pop(probe, None)
                if sent_s is not None and direct:
                    self.rtt_ms.append((at_s - sent_s) * _MS_PER_S)
            case "SwimProbeTimedOut":
                self.timeouts[event["probe_kind"]] += 1
                # A direct timeout does not end the probe: the indirect phase follows.
                if not direct:
                    self._probe_results[host, target].append((at_s, False))

    def _count_transition(self, host: str, event: dict[str, Any], at_s: float) -> None:
        peer = event["peer"]
        new_state = event["to"]
        self.transition_reasons[event["reason"]] += 1
        self.opinions[host, peer].append(Transition(at_s, event["from"], new_state))
        if new_state == "Dead" and not self.first_dead:
            self.first_dead_s = at_s
            self.first_dead = {"observer": host, "peer": peer, "reason": event["reason"]}
        if new_state == "Dead" and peer in self._killed_at_s:
            self.detections.setdefault((peer, host), at_s - self._killed_at_s[peer])
        elif new_state == "Dead":
            self.false_deaths += 1
        if new_state == "Suspect":
            self.suspicions += 1
            if self._last_probe_was_acked(host, peer, at_s) and self._last_probe_was_acked(peer, host, at_s):
                self.suspicions_despite_acks += 1

    def _last_probe_was_acked(self, observer: str, target: str, at_s: float) -> bool:
        """Return whether the latest probe that completed before this time was acknowledged."""
        for completed_s, was_acked in reversed(self._probe_results[observer, target]):
            if completed_s < at_s:
                return was_acked
        return False
