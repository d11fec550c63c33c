"""Building blocks for the scenarios of SWIM properties.

`swim_meshes` is a Hypothesis strategy that draws a cluster. `swim_cluster` builds one from given
numbers, for use with `simharness.space` or in a plain test. The other helpers add a relay, a fault
or the protocol model to such a scenario.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec
from hypothesis import strategies as st

from simharness import NS_PER_MS, Scenario, declare_peers, fault, links, meshes
from simharness.extension import MeshShape, Number, Occupancy, value_of
from simharness.scenario import LinkDecl, LinkPolicy, LinkRef, MeshDecl, RelayDecl, SnapshotDecl
from simharness.strategies import peer_ids


@st.composite
def swim_meshes(
    draw: st.DrawFn,
    *,
    peers: Number = 3,
    latency_ms: Number = 5,
    jitter_ms: Number = 0,
    loss_ppm: Number = 0,
    reorder_ppm: Number = 0,
    bandwidth_bps: Number = 25_000_000,
    cold_dial_ms: Number = 200,
    warm_after_ms: Number = 200,
    idle_ms: Number = 10_000,
    occupancy: Occupancy = "arrival",
    tick_ms: Number = 50,
    probe_interval_ms: Number = 500,
    probe_timeout_ms: Number = 600,
    suspicion_timeout_ms: Number = 2_000,
    fanout: Number = 3,
    profile: str | None = None,
    bugs: Sequence[str] = (),
    config: Mapping[str, Any] | None = None,
    shape: MeshShape = "full",
    via: st.SearchStrategy[RelayDecl] | None = None,
    snapshot_every_ms: int | None = None,
    snapshots_until_ms: int = 60_000,
) -> Scenario:
    """Generate scenarios of SWIM peers that all know each other. Durations are in milliseconds, and whole multiples of the tick.

    `profile` and `bugs` are the defaults of the caller. The test session can replace the profile
    and add bugs. `config` holds further fields of the `kind_config`, as in a scenario file.
    `meshes` describes the other arguments.
    """
    link = links(
        latency_ms=latency_ms,
        jitter_ms=jitter_ms,
        loss_ppm=loss_ppm,
        reorder_ppm=reorder_ppm,
        bandwidth_bps=bandwidth_bps,
        cold_dial_ms=cold_dial_ms,
        warm_after_ms=warm_after_ms,
        idle_ms=idle_ms,
        occupancy=occupancy,
    )
    timings = {
        "probe_interval_ns": value_of(draw, probe_interval_ms) * NS_PER_MS,
        "probe_timeout_ns": value_of(draw, probe_timeout_ms) * NS_PER_MS,
        "suspicion_timeout_ns": value_of(draw, suspicion_timeout_ms) * NS_PER_MS,
        "indirect_ping_fanout": value_of(draw, fanout),
    }
    profile_field = {} if profile is None else {"profile": profile}
    kind_config = {**profile_field, **timings, "bugs": list(map(str, bugs)), **(config or {})}
    return draw(
        meshes(
            kind="swim",
            peers=peers,
            config=kind_config,
            initial_state="alive",
            tick_ms=tick_ms,
            link=link,
            shape=shape,
            via=via,
            snapshot_every_ms=snapshot_every_ms,
            snapshots_until_ms=snapshots_until_ms,
        )
    )


def swim_cluster(
    numbers: Mapping[str, int],
    *,
    duration_ms: int,
    cold_dial_ms: int = 0,
    occupancy: Occupancy = "arrival",
    tick_ms: int = 50,
    interval_ms: int = 500,
    timeout_ms: int = 600,
    suspicion_ms: int = 2_000,
    config: Mapping[str, Any] | None = None,
    own: Callable[[str], Mapping[str, Any]] | None = None,
    joining: bool = False,
    script: tuple[fault.Mutation, ...] = (),
    snapshots_ms: tuple[int, ...] = (),
) -> Scenario:
    """Return a full mesh of SWIM peers that all know each other, under the session's SWIM options.

    Args:
        numbers: The cluster size `peers` and the one-way `latency_ms`. It may also have `jitter_ms`
            (a standard deviation) and `loss_ppm`, which default to 0.
        duration_ms: How long it runs.
        cold_dial_ms: Penalty of a first send, and how long a link takes to warm up.
        occupancy: When a link is free again.
        tick_ms: The tick of every peer.
        interval_ms: Probe interval.
        timeout_ms: Probe timeout.
        suspicion_ms: Suspicion timeout.
        config: Further fields of every `kind_config`.
        own: Fields of one peer's `kind_config`, given its id.
        joining: Whether the peers know only their seeds.
        script: Mutations, in order of time.
        snapshots_ms: When snapshots are taken.
    """
    ids = peer_ids(numbers["peers"])
    timings = {
        "probe_interval_ns": interval_ms * NS_PER_MS,
        "probe_timeout_ns": timeout_ms * NS_PER_MS,
        "suspicion_timeout_ns": suspicion_ms * NS_PER_MS,
    }
    shared_fields = {**timings, **(config or {})}
    peers = {}
    for peer in ids:
        peer_fields = {} if own is None else own(peer)
        peers[peer] = ("swim", {**shared_fields, **peer_fields})
    return Scenario(
        name="swim_cluster",
        seed=0,
        duration_ns=duration_ms * NS_PER_MS,
        default_tick_period_ns=tick_ms * NS_PER_MS,
        default_link=LinkPolicy(
            latency_ns=numbers["latency_ms"] * NS_PER_MS,
            jitter_stddev_ns=numbers.get("jitter_ms", 0) * NS_PER_MS,
            loss_prob_ppm=numbers.get("loss_ppm", 0),
            reorder_prob_ppm=0,
            bandwidth_bps=_BANDWIDTH_BPS,
            cold_dial_penalty_ns=cold_dial_ms * NS_PER_MS,
            cache_warm_after_ns=cold_dial_ms * NS_PER_MS,
            cache_invalidate_after_idle_ns=10_000 * NS_PER_MS,
            occupancy=occupancy,
        ),
        peers=declare_peers(peers, tick_ns=tick_ms * NS_PER_MS, initial_state="joining" if joining else "alive"),
        meshes=(MeshDecl(),),
        mutations=script,
        snapshots=tuple(SnapshotDecl(at_ns=at_ms * NS_PER_MS) for at_ms in snapshots_ms),
    )


_BANDWIDTH_BPS: Final = 25_000_000
"""The bandwidth of a link between regions, in bytes per second."""


RELAY: Final = "R"
OWN_RELAY: Final = RelayDecl(
    id=RELAY, ingress_capacity_bps=1_000_000_000, egress_capacity_bps_per_link=100_000_000, queue_depth_bytes=65_536
)
"""The relay of the later captured production runs. Its capacity is so high that it never queues."""


def behind(relay: RelayDecl, scenario: Scenario) -> Scenario:
    """Route every pair of a scenario through one relay instead of its meshes; each leg has the default policy."""
    ids = [peer.id for peer in scenario.peers]
    legs = [LinkDecl(source=peer, target=relay.id) for peer in ids]
    legs += [LinkDecl(source=relay.id, target=peer) for peer in ids]
    return msgspec.structs.replace(scenario, relays=(relay,), meshes=(), links=tuple(legs))


FAULT_KINDS: Final = ("outage", "inbound", "outbound", "pause", "restart")


def short_fault(
    kind: str, at_ms: int, length_ms: int, victims: tuple[str, ...], others: tuple[str, ...]
) -> list[fault.Mutation]:
    """Return the mutations for one temporary fault of `victims`. `kind` is one of `FAULT_KINDS`.

    An `outage` drops all messages between the victims and `others`. `inbound` drops only those to
    the victims, and `outbound` only those from them.
    """
    at_ns = at_ms * NS_PER_MS
    duration_ns = length_ms * NS_PER_MS
    if kind == "pause":
        return [fault.PeerPause(at_ns=at_ns, peer=peer, duration_ns=duration_ns) for peer in victims]
    if kind == "restart":
        kills: list[fault.Mutation] = [fault.PeerKill(at_ns=at_ns, peer=peer) for peer in victims]
        return kills + [fault.PeerResurrect(at_ns=at_ns + duration_ns, peer=peer) for peer in victims]
    pairs = [(victim, other) for victim in victims for other in others]
    links = [LinkRef(source=victim, target=other) for victim, other in pairs if kind != "inbound"]
    links += [LinkRef(source=other, target=victim) for victim, other in pairs if kind != "outbound"]
    return [fault.LossBurst(at_ns=at_ns, links=tuple(links), prob_ppm=1_000_000, duration_ns=duration_ns)]


def dead_everywhere_ms(peers: int, interval_ms: int = 500, timeout_ms: int = 600, suspicion_ms: int = 2_000) -> int:
    """Return the latest time after a kill at which every observer holds the peer Dead. Valid up to 10 % loss.

    The bound is (N - 1) rounds until the peer is probed, one round for the probe, and twice the
    suspicion timeout. A round is the longer of the probe interval and twice the probe timeout.
    Round trips must be shorter than the probe timeout.
    """
    return peers * max(interval_ms, 2 * timeout_ms) + 2 * suspicion_ms


def with_model(scenario: Scenario, config: Mapping[str, Any] | None = None) -> Scenario:
    """Return the scenario with the model beside each node. `config` replaces fields of each node's resolved `kind_config`."""
    fields = {**(config or {}), "check_model": True}
    peers = []
    for peer in scenario.peers:
        table = peer.kind_config
        if peer.kind == "swim":
            table = {**table, **fields}
        elif peer.kind == "stage" and table.get("node") is not None:
            table = {**table, "node": {**table["node"], **fields}}
        peers.append(msgspec.structs.replace(peer, kind_config=table))
    return msgspec.structs.replace(scenario, peers=tuple(peers))
