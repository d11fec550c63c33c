"""Measure a SWIM run, so that it can be compared with another (specification §11.3).

`extract` computes the same metrics from simulated, live and production runs. Metrics have dotted
names such as `probe.rtt_ms`, which the published figures and the tolerance files refer to. Related
metrics form a *family*, and reports say how many families could be compared.

Most metrics come from a run's events, via `EventTotals`. Only a simulation can also explain where
each message was delayed: run it with a `DelayParts` observer, and pass the parts to `extract`.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple, TypeVar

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
"""The terms that add up to a message's delay, in the order in which `terms_ns` returns them."""

_BURST_NS: Final = NS_PER_S
_T = TypeVar("_T")
Points = tuple[tuple[float, float], ...]


class Part(NamedTuple):
    """One delivered message, with the breakdown of its delay. `at_ns` is its arrival time."""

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
    """Compute the metrics of a run. They are listed here by the field of `Metrics` that holds them.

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
    counts = {
        "swim.transition_reasons": dict(sorted(tally.transition_reasons.items())),
        "message.count_by_kind_pair": dict(sorted(tally.sent.items())),
        "worker.exit_reasons": dict(sorted(tally.exits.items())),
        "message.drop_reasons": dict(sorted(tally.drop_reasons.items())),
    }
    labels = {f"swim.first_dead.{name}": value for name, value in tally.first_dead.items()}
    metrics = Metrics(numbers=_count_metrics(tally), distributions={}, counts=counts, labels=labels, paths={})
    _add_traffic_metrics(metrics, tally)
    _add_alive_fractions(metrics, tally)
    _add_dead_peer_counts(metrics, tally)
    _add_snapshot_metrics(metrics, tally, capture.snapshot_files())
    _add_probe_metrics(metrics, tally)
    if parts:
        _add_delay_metrics(metrics, parts)
    return metrics


def _count_metrics(tally: EventTotals) -> dict[str, float]:
    """Return the metrics that are counts of events, or ratios of such counts."""
    hits = tally.events_by_kind["ConnectionCacheHit"]
    misses = tally.events_by_kind["ConnectionCacheMiss"]
    if hits + misses == 0:
        # Production records each cache lookup. For other runs, lookups are inferred from the sends.
        hits = tally.cache_hits
        misses = tally.cache_misses
    sent = tally.sent.total()
    transitions = tally.transition_reasons.total()
    receipts = [receipt for node in tally.gossip.values() for receipt in node]
    items = sum(count for _, count in receipts)
    numbers: dict[str, float] = {
        "message.sent": sent,
        "cache.hit": hits,
        "cache.miss": misses,
        "dial.started": tally.events_by_kind["DialStart"],
        "dial.failed": tally.failed_dials,
        "swim.transitions": transitions,
    }
    shares = (
        ("cache.hit_ratio", hits, hits + misses),
        ("swim.transitions_per_message", transitions, sent),
        ("swim.transition_reasons.gossip_share", tally.transition_reasons["gossip"], transitions),
        ("swim.probe_ok_at_suspect", tally.suspicions_despite_acks, tally.suspicions),
        ("gossip.bytes_per_item", sum(size for size, _ in receipts), items),
        ("gossip.items_per_receipt", items, len(receipts)),
    )
    numbers |= {name: part / whole for name, part, whole in shares if whole}
    numbers |= {f"events.total.{node}": total for node, total in sorted(tally.events_by_host.items())}
    numbers |= {f"gossip.receipts.{node}": len(payloads) for node, payloads in sorted(tally.gossip.items())}
    return numbers


def _add_traffic_metrics(metrics: Metrics, tally: EventTotals) -> None:
    for key, times in sorted(tally.times.items()):
        metrics.distributions[f"events.times_s.{key}"] = distribution(times)
    for kind, sizes in sorted(tally.sizes.items()):
        metrics.distributions[f"message.size.{kind}"] = distribution(sizes)
        metrics.numbers[f"message.size_max.{kind}"] = max(sizes)
        metrics.numbers[f"message.count.{kind}"] = len(sizes)
    if tally.dial_ms:
        metrics.distributions["dial.duration_ms"] = distribution(tally.dial_ms)
    for relay, steps in sorted(tally.queues.items()):
        _add_step_function(metrics, f"relay.queue_depth.{relay}", steps, tally.end_s)


def _add_probe_metrics(metrics: Metrics, tally: EventTotals) -> None:
    metrics.numbers["swim.false_deaths"] = tally.false_deaths
    if tally.first_dead_s is not None:
        metrics.numbers["swim.first_dead.at_s"] = tally.first_dead_s
    for kind, count in sorted(tally.timeouts.items()):
        metrics.numbers[f"probe.timed_out.{kind}"] = count
    if tally.rtt_ms:
        metrics.distributions["probe.rtt_ms"] = distribution(tally.rtt_ms)
    detections = list(tally.detections.values())
    if detections:
        metrics.distributions["swim.detection_s"] = distribution(detections)
        metrics.numbers["swim.detection_first_s"] = min(detections)
        metrics.numbers["swim.detection_last_s"] = max(detections)


def _durations(steps: Sequence[tuple[float, _T]], end_s: float) -> Iterator[tuple[_T, float]]:
    """Turn (time, value) steps into (value, duration) pairs. The last value lasts until `end_s`."""
    for (start_s, value), (next_s, _) in pairwise(steps):
        yield value, next_s - start_s
    if steps:
        start_s, value = steps[-1]
        yield value, end_s - start_s


def _add_step_function(metrics: Metrics, name: str, steps: Sequence[tuple[float, float]], end_s: float) -> None:
    """Add a step function that starts at 0, and the time-weighted distribution of its values."""
    value_at = {0.0: 0.0}
    value_at.update(steps)  # Of several simultaneous steps, the last one wins.
    path = tuple(value_at.items())
    weighted = [(value, duration_s) for value, duration_s in _durations(path, end_s) if duration_s > 0]
    if weighted:
        values, weights = zip(*weighted, strict=True)
        metrics.distributions[name] = distribution(values, weights)
        metrics.paths[name] = path


def _add_alive_fractions(metrics: Metrics, tally: EventTotals) -> None:
    shares_by_peer: dict[str, list[float]] = {}
    for (_, peer), transitions in sorted(tally.opinions.items()):
        states = [(0.0, transitions[0].before)]
        states += [(transition.at_s, transition.after) for transition in transitions]
        alive_s = sum(duration_s for state, duration_s in _durations(states, tally.end_s) if state == "Alive")
        shares_by_peer.setdefault(peer, []).append(alive_s / tally.end_s)

    observers = dict.fromkeys(observer for observer, _ in tally.opinions)
    for peer, shares in sorted(shares_by_peer.items()):
        observer_count = sum(observer != peer for observer in observers)
        # An observer without a transition for this peer considered it Alive throughout.
        always_alive = observer_count - len(shares)
        metrics.numbers[f"swim.alive_fraction.{peer}"] = (sum(shares) + always_alive) / observer_count


def _add_dead_peer_counts(metrics: Metrics, tally: EventTotals) -> None:
    changes_by_observer: dict[str, list[tuple[float, int]]] = {}
    for (observer, _), transitions in sorted(tally.opinions.items()):
        changes = changes_by_observer.setdefault(observer, [])
        for at_s, before, after in transitions:
            if before != "Dead" and after == "Dead":
                changes.append((at_s, +1))
            elif before == "Dead" and after != "Dead":
                changes.append((at_s, -1))

    for observer, changes in changes_by_observer.items():
        steps: list[tuple[float, float]] = []
        dead_count = 0
        for at_s, change in sorted(changes):
            dead_count += change
            steps.append((at_s, dead_count))
        _add_step_function(metrics, f"swim.dead_peers.{observer}", steps, tally.end_s)
        any_dead_s = sum(duration_s for count, duration_s in _durations(steps, tally.end_s) if count)
        metrics.numbers[f"swim.dead_share.{observer}"] = any_dead_s / tally.end_s


def _add_snapshot_metrics(metrics: Metrics, tally: EventTotals, snapshots: Iterable[SnapshotFile]) -> None:
    """Add each node's incarnation number, and how long each registered name took to spread.

    Snapshots supply incarnation numbers only for nodes without `SwimIncarnationBumped` events.
    """
    incarnations = {node: list(steps) for node, steps in tally.incarnations.items()}
    for file in snapshots:
        at_s = file.virtual_time_ns / NS_PER_S
        incarnation = file.snapshot.get("self_incarnation")
        if type(incarnation) is int and file.host_id not in tally.incarnations:
            incarnations.setdefault(file.host_id, []).append((at_s, incarnation))

        registry = file.snapshot.get("name_registry")
        if not isinstance(registry, dict):
            continue
        for name in registry:
            if name in tally.registered:
                registered_s, owner = tally.registered[name]
                if file.host_id != owner and at_s >= registered_s:
                    metrics.numbers.setdefault(f"name.resolution_s.{name}", at_s - registered_s)

    for node, steps in sorted(incarnations.items()):
        _, final_incarnation = steps[-1]
        metrics.numbers[f"swim.self_incarnation_final.{node}"] = final_incarnation
        metrics.paths[f"swim.self_incarnation.{node}"] = ((0.0, 0.0), *steps)


def _add_delay_metrics(metrics: Metrics, parts: Sequence[Part]) -> None:
    """Add the delays that the simulated network reported. `hol` stands for head-of-line."""
    by_pair: dict[str, list[Part]] = {}
    for part in parts:
        by_pair.setdefault(f"{part.source} -> {part.target}", []).append(part)
    for pair, deliveries in sorted(by_pair.items()):
        delays_ms = [_sojourn_ns(part) / NS_PER_MS for part in deliveries]
        metrics.distributions[f"relay.delay_ms.{pair}"] = distribution(delays_ms)
        breakdowns = [terms_ns(part.delay) for part in deliveries]
        for index, term in enumerate(TERMS):
            total_ns = sum(breakdown[index] for breakdown in breakdowns)
            metrics.numbers[f"relay.hol.{pair}.{term}_ms"] = total_ns / len(deliveries) / NS_PER_MS

    slowest = max(parts, key=_sojourn_ns)
    metrics.numbers["relay.max_sojourn_s"] = _sojourn_ns(slowest) / NS_PER_S
    stall_end_ns = slowest.at_ns
    pings = [part for part in parts if part.target == slowest.target and part.tag.endswith("::Ping")]
    metrics.numbers["relay.burst_after_stall"] = sum(
        ping.sent_ns < stall_end_ns <= ping.at_ns < stall_end_ns + _BURST_NS for ping in pings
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
