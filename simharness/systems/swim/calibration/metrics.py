"""Computes the metrics of §11.3 from one run. Simulated, live and production runs use the same code."""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

from simharness.simulator.bundle.reader import SnapshotFile
from simharness.simulator.scenario.links import Delay
from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.systems.swim.calibration.distances import Distribution, distribution
from simharness.systems.swim.calibration.event_counts import EventTotals
from simharness.systems.swim.production_format.open_run import Capture

FAMILIES: Final = (
    ("events.", "event time spans"),
    ("swim.transition", "transition reasons"),
    ("message.size", "message sizes"),
    ("message.", "messages by kind and pair"),
    ("swim.self_incarnation", "self-incarnation"),
    ("cache.", "connection cache"),
    ("dial.", "dials"),
    ("swim.alive_fraction", "time Alive"),
    ("swim.dead_", "time Alive"),
    ("swim.first_dead", "time Alive"),
    ("relay.queue_depth", "relay queue depth"),
    ("relay.", "head-of-line delay"),
    ("swim.probe_ok_at_suspect", "probes at suspicion"),
    ("worker.", "worker exits"),
    ("name.", "name resolution"),
    ("gossip.", "gossip receipts"),
    ("probe.", "probe round trips"),
    ("swim.detection", "detection"),
    ("swim.false_deaths", "detection"),
)
"""Prefix of a metric -> its family. The first match counts. §11.3 defines thirteen families; the last three are additions."""

TERMS: Final = (
    "base_latency",
    "edge_serialisation",
    "jitter",
    "cold_dial",
    "relay_ingress",
    "relay_egress",
    "mutations",
)
"""The terms of §11.3, in its order."""

_BURST_NS: Final = NS_PER_S
Points = tuple[tuple[float, float], ...]


class Part(NamedTuple):
    """One delivery."""

    source: str
    target: str
    tag: str
    sent_ns: int
    at_ns: int
    delay: Delay


class DelayParts:
    """A `DeliveryObserver` that records the parts of each delivery's delay."""

    def __init__(self) -> None:
        self.parts: list[Part] = []

    def delivered(self, source: str, target: str, tag: str, sent_at_ns: int, at_ns: int, delay: Delay) -> None:
        """Record one delivery."""
        self.parts.append(Part(source, target, tag, sent_at_ns, at_ns, delay))

    def duplicated(self, source: str, target: str, at_ns: int) -> None:
        """Ignore duplicates: the network reports the copy as a delivery too."""

    def held(self, host_id: str, at_ns: int) -> None:
        """Ignore pauses of hosts: they are not a network delay."""

    def skewed(self, host_id: str, at_ns: int, shown_ns: int) -> None:
        """Ignore clock skew of hosts: it is not a network delay."""


class Metrics(msgspec.Struct, frozen=True, kw_only=True):
    """All metrics of one run. Every key starts with the prefix of its family."""

    numbers: dict[str, float]
    distributions: dict[str, Distribution]
    counts: dict[str, dict[str, int]]
    labels: dict[str, str]
    paths: dict[str, Points]
    """Step functions over the run: (seconds, value) at each step."""


def family_of(metric: str) -> str:
    """Return the family of a metric."""
    return next((family for prefix, family in FAMILIES if metric.startswith(prefix)), "other")


def extract(capture: Capture, parts: Sequence[Part] | None = None) -> Metrics:
    """Return the metrics of a run.

    numbers:
        `message.sent`: successful sends of all nodes.
        `cache.hit`, `cache.miss`: sends over an open connection, and messages that needed a dial.
        `cache.hit_ratio`: share of the hits.
        `dial.started`, `dial.failed`: dials of all links.
        `swim.transitions`: changes of state; `swim.transitions_per_message`; `swim.transition_reasons.gossip_share`.
        `swim.self_incarnation_final.<node>`.
        `swim.alive_fraction.<node>`: share of the run in which other nodes held it Alive, as the mean over these nodes.
        `swim.dead_share.<node>`: share of the run in which it held at least one other node Dead.
        `swim.probe_ok_at_suspect`: share of Suspect transitions for which the latest completed probes of the pair, in both
        directions, were acknowledged.
        `name.resolution_s.<name>`: time from `register_name` to the first snapshot of another node that has the name. Missing if
        there is none.
        `message.count.<kind>`: successful sends.
        `probe.timed_out.<direct or indirect>`: phases of probes that timed out.
        `swim.first_dead.at_s`: time of the earliest transition to Dead.
        `swim.false_deaths`: how often a peer was declared Dead although no `peer_kill` had killed it.
        `swim.detection_first_s`, `swim.detection_last_s`: time from a kill until the first and the last survivor declared the peer
        Dead.
        `gossip.receipts.<node>`, `gossip.bytes_per_item`, `gossip.items_per_receipt`.
        `message.size_max.<kind>` in bytes.
        `events.total.<node>`.
        With `parts`, also `relay.max_sojourn_s`: the longest delivery.
        With `parts`, also `relay.burst_after_stall`: Pings to the target of that delivery, sent before it ended and received in
        the next second.
        With `parts`, also `relay.hol.<from> -> <to>.<term>_ms`: the mean of each part of the delay.
    distributions:
        `events.times_s.<node>.<kind>`: times of the events of a kind, from the start of the run.
        `message.size.<kind>` in bytes.
        `relay.queue_depth.<relay>` in bytes, weighted by time.
        `swim.dead_peers.<node>`: how many peers it held Dead, weighted by time.
        `dial.duration_ms`.
        `swim.detection_s`: time from a kill until each survivor declared the peer Dead.
        `probe.rtt_ms`: time from a direct Ping to its Ack, if the Ack came before the timeout.
        With `parts`, also `relay.delay_ms.<from> -> <to>`.
    counts:
        `swim.transition_reasons`, `message.count_by_kind_pair`, `worker.exit_reasons`, `message.drop_reasons`.
    labels:
        `swim.first_dead.observer`, `.peer`, `.reason`: the earliest transition to Dead.
    paths:
        `swim.self_incarnation.<node>`, `swim.dead_peers.<node>`, `relay.queue_depth.<relay>`.

    Raises:
        InputError: If a file of the run is malformed.
    """
    tally = EventTotals(capture.event_lines())
    numbers, labels = _totals(tally), {f"swim.first_dead.{name}": value for name, value in tally.first_dead.items()}
    spread: dict[str, Distribution] = {}
    paths: dict[str, Points] = {}
    for key, times in sorted(tally.times.items()):
        spread[f"events.times_s.{key}"] = distribution(times)
    for kind, sizes in sorted(tally.sizes.items()):
        spread[f"message.size.{kind}"] = distribution(sizes)
        numbers[f"message.size_max.{kind}"] = max(sizes)
        numbers[f"message.count.{kind}"] = len(sizes)
    if tally.dial_ms:
        spread["dial.duration_ms"] = distribution(tally.dial_ms)
    for relay, steps in sorted(tally.queues.items()):
        _stepped(f"relay.queue_depth.{relay}", steps, tally.end_s, spread, paths)
    _opinions(tally, numbers, spread, paths)
    _from_snapshots(capture.snapshot_files(), tally, numbers, paths)
    _probes(tally, numbers, spread)
    if parts:
        _delays(parts, numbers, spread)
    counts = {
        "swim.transition_reasons": dict(sorted(tally.reasons.items())),
        "message.count_by_kind_pair": dict(sorted(tally.sent.items())),
        "worker.exit_reasons": dict(sorted(tally.exits.items())),
        "message.drop_reasons": dict(sorted(tally.drops.items())),
    }
    return Metrics(numbers=numbers, distributions=spread, counts=counts, labels=labels, paths=paths)


def _totals(tally: EventTotals) -> dict[str, float]:
    """Return the metrics that are counts of events, or ratios of such counts."""
    lookups = tally.kinds["ConnectionCacheHit"] + tally.kinds["ConnectionCacheMiss"]
    hits = tally.kinds["ConnectionCacheHit"] if lookups else tally.hits
    misses = tally.kinds["ConnectionCacheMiss"] if lookups else tally.misses
    sent, transitions = sum(tally.sent.values()), sum(tally.reasons.values())
    receipts = [receipt for node in tally.gossip.values() for receipt in node]
    items = sum(count for _, count in receipts)
    numbers: dict[str, float] = {
        "message.sent": sent,
        "cache.hit": hits,
        "cache.miss": misses,
        "dial.started": tally.kinds["DialStart"],
        "dial.failed": tally.failed_dials,
        "swim.transitions": transitions,
    }
    shares = (
        ("cache.hit_ratio", hits, hits + misses),
        ("swim.transitions_per_message", transitions, sent),
        ("swim.transition_reasons.gossip_share", tally.reasons["gossip"], transitions),
        ("swim.probe_ok_at_suspect", tally.suspects_probed_well, tally.suspects),
        ("gossip.bytes_per_item", sum(size for size, _ in receipts), items),
        ("gossip.items_per_receipt", items, len(receipts)),
    )
    numbers |= {name: part / whole for name, part, whole in shares if whole}
    numbers |= {f"events.total.{node}": total for node, total in sorted(tally.totals.items())}
    numbers |= {f"gossip.receipts.{node}": len(taken) for node, taken in sorted(tally.gossip.items())}
    return numbers


def _probes(tally: EventTotals, numbers: dict[str, float], spread: dict[str, Distribution]) -> None:
    """Add the metrics of probes and of failure detection."""
    numbers["swim.false_deaths"] = tally.false_deaths
    if tally.first_dead_s is not None:
        numbers["swim.first_dead.at_s"] = tally.first_dead_s
    numbers |= {f"probe.timed_out.{kind}": total for kind, total in sorted(tally.timeouts.items())}
    if tally.rtt_ms:
        spread["probe.rtt_ms"] = distribution(tally.rtt_ms)
    detections = [*tally.detections.values()]
    if detections:
        spread["swim.detection_s"] = distribution(detections)
        numbers |= {"swim.detection_first_s": min(detections), "swim.detection_last_s": max(detections)}


def _stepped(
    name: str,
    steps: Sequence[tuple[float, float]],
    end_s: float,
    spread: dict[str, Distribution],
    paths: dict[str, Points],
) -> None:
    """Add a step function, and its values weighted by their duration. It is 0 before its first step."""
    path = [(0.0, 0.0)]
    for at_s, value in steps:
        if path[-1][0] == at_s:
            path.pop()
        path.append((at_s, value))
    held = [(value, until - since) for (since, value), (until, _) in pairwise([*path, (max(end_s, path[-1][0]), 0.0)])]
    weighted = [(value, weight) for value, weight in held if weight > 0]
    if weighted:
        spread[name] = distribution([value for value, _ in weighted], [weight for _, weight in weighted])
        paths[name] = tuple(path)


def _opinions(
    tally: EventTotals, numbers: dict[str, float], spread: dict[str, Distribution], paths: dict[str, Points]
) -> None:
    """Add the state that each observer held of each peer. Before the first transition, it is the transition's old state."""
    observers = sorted({observer: None for observer, _ in tally.opinions})
    alive: dict[str, list[float]] = {}
    changes: dict[str, list[tuple[float, int]]] = {observer: [] for observer in observers}
    for (observer, peer), steps in sorted(tally.opinions.items()):
        states = [(0.0, steps[0][1]), *((at_s, after) for at_s, _, after in steps)]
        spans = [(state, until - since) for (since, state), (until, _) in pairwise([*states, (tally.end_s, "")])]
        alive.setdefault(peer, []).append(sum(span for state, span in spans if state == "Alive") / tally.end_s)
        changes[observer] += [
            (at_s, (after == "Dead") - (before == "Dead"))
            for at_s, before, after in steps
            if "Dead" in (before, after) and before != after
        ]
    for peer, shares in sorted(alive.items()):
        silent = sum(observer != peer for observer in observers) - len(shares)  # they held it Alive throughout
        numbers[f"swim.alive_fraction.{peer}"] = (sum(shares) + silent) / (len(shares) + silent)
    for observer, dead in changes.items():
        held, total = list[tuple[float, float]](), 0
        for at_s, step in sorted(dead):
            total += step
            held.append((at_s, total))
        _stepped(f"swim.dead_peers.{observer}", held, tally.end_s, spread, paths)
        steps_held = pairwise([*held, (tally.end_s, 0)])
        numbers[f"swim.dead_share.{observer}"] = (
            sum(until - at for (at, n), (until, _) in steps_held if n) / tally.end_s
        )


def _from_snapshots(
    snapshots: Iterable[SnapshotFile], tally: EventTotals, numbers: dict[str, float], paths: dict[str, Points]
) -> None:
    """Add self-incarnations and the first snapshot that shows each registered name.

    Self-incarnations come from `IncarnationBumped` events if there are any, and from snapshots.
    """
    known = {node: list(steps) for node, steps in tally.incarnations.items()}
    for item in snapshots:
        at_s, snapshot = item.virtual_time_ns / NS_PER_S, item.snapshot
        own = snapshot.get("self_incarnation")
        if type(own) is int and item.host_id not in tally.incarnations:
            known.setdefault(item.host_id, []).append((at_s, own))
        names = snapshot.get("name_registry")
        for name in names if isinstance(names, dict) else ():
            since_s, owner = tally.registered.get(name, (at_s, item.host_id))
            if item.host_id != owner and at_s >= since_s:
                numbers.setdefault(f"name.resolution_s.{name}", at_s - since_s)
    for node, steps in sorted(known.items()):
        numbers[f"swim.self_incarnation_final.{node}"] = steps[-1][1]
        paths[f"swim.self_incarnation.{node}"] = ((0.0, 0.0), *steps)


def _delays(parts: Sequence[Part], numbers: dict[str, float], spread: dict[str, Distribution]) -> None:
    """Add the delays that the network reported for each delivery."""
    pairs: dict[str, list[Part]] = {}
    for part in parts:
        pairs.setdefault(f"{part.source} -> {part.target}", []).append(part)
    for pair, taken in sorted(pairs.items()):
        spread[f"relay.delay_ms.{pair}"] = distribution([(part.at_ns - part.sent_ns) / NS_PER_MS for part in taken])
        sums = [sum(column) for column in zip(*(terms_ns(part.delay) for part in taken), strict=True)]
        for term, total in zip(TERMS, sums, strict=True):
            numbers[f"relay.hol.{pair}.{term}_ms"] = total / len(taken) / NS_PER_MS
    longest = max(parts, key=_sojourn_ns)
    numbers["relay.max_sojourn_s"] = _sojourn_ns(longest) / NS_PER_S
    numbers["relay.burst_after_stall"] = sum(
        part.target == longest.target
        and part.tag.endswith("::Ping")
        and part.sent_ns < longest.at_ns <= part.at_ns < longest.at_ns + _BURST_NS
        for part in parts
    )


def _sojourn_ns(part: Part) -> int:
    return part.at_ns - part.sent_ns


def terms_ns(delay: Delay) -> tuple[int, ...]:
    """Return a delay as the terms of §11.3. Their sum is the arrival time minus the send time.

    Serialisation includes waiting for the link and for earlier messages. Jitter includes clamping and reordering. Egress includes
    the cold start of a relay. Active mutations include latency spikes and minimum latencies.
    """
    return (
        delay.base_latency,
        delay.serialisation + delay.occupancy_wait + delay.order_wait,
        delay.jitter + delay.clamp + delay.reorder,
        delay.dial,
        delay.relay_ingress,
        delay.relay_egress + delay.relay_cold_start,
        delay.latency_spike + delay.relay_buffer,
    )
