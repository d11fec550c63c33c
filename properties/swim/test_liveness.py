"""Liveness properties: healthy SWIM peers make progress even while a fault or an overload persists.

Besides membership, the peers must share their service names and metadata. A node gets these from a
*seed* peer when it joins, then from gossip and from periodic anti-entropy rounds.

`sim.space` draws one value per keyword and passes them, as `numbers`, to a `_build_...` function.
An `_expect_...` function derives the assertions from the `Facts` (peers, faults, end time) of a run.
"""

from collections.abc import Iterator
from typing import Any, Final

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.network import Heal, LatencySpike, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerSlow
from simharness.simulator.scenario.mutations import Mutation
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import AllAliveThroughout, PeerDetectedDeadWithin
from simharness.systems.swim.assertions.shared_state import KnowEachOther
from simharness.systems.swim.assertions.traffic import join_sends_no_names_again
from simharness.systems.swim.checks import only_dead_peers_declared_dead
from simharness.systems.swim.config import SYNC_INTERVALS
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import RELAY, behind, short_fault, swim_cluster

_INTERVAL_MS: Final = 1_000
_LASTING_FAULTS: Final = ("dead", "outage", "inbound", "outbound")
_LASTING_FAULT_START_MS: Final = 3_000


def agreement_ms(peers: int) -> int:
    """Return how long connected peers need to agree: one anti-entropy round to reach a seed, and one per other peer."""
    return peers * SYNC_INTERVALS * _INTERVAL_MS


def _build_cluster(numbers: Numbers, duration_ms: int, script: list[Mutation], **cluster_options: Any) -> sim.Scenario:
    return swim_cluster(
        numbers,
        duration_ms=duration_ms,
        occupancy="wire",
        tick_ms=100,
        interval_ms=_INTERVAL_MS,
        timeout_ms=500,
        suspicion_ms=5_000,
        script=tuple(sorted(script, key=lambda mutation: mutation.at_ns)),
        **cluster_options,
    )


def _config_with_name(peer: str) -> dict[str, object]:
    return {"names": [f"name-{peer}"]}


def _build_split_with_lasting_fault(numbers: Numbers) -> sim.Scenario:
    """Split the healthy peers in two for a while. The last peer has a fault that never ends.

    In a split from the start, all peers join at once. In a later split, `c` and `d` join on different sides.
    """
    ids = peer_ids(numbers["peers"])
    healthy = ids[:-1]
    faulty = ids[-1]
    split_at_ms = numbers["split_at_ms"]
    heal_ms = split_at_ms + numbers["split_ms"]
    restart_ms = heal_ms + 5_000
    duration_ms = restart_ms + 1_000 + agreement_ms(len(ids))
    script: list[Mutation] = [
        Partition(at_ns=split_at_ms * NS_PER_MS, peers_a=ids[::2], peers_b=ids[1::2]),
        Heal(at_ns=heal_ms * NS_PER_MS),
    ]
    fault = _LASTING_FAULTS[numbers["fault"]]
    if fault == "dead":
        script.append(PeerKill(at_ns=_LASTING_FAULT_START_MS * NS_PER_MS, peer=faulty))
    else:
        length_ms = duration_ms - _LASTING_FAULT_START_MS
        script += short_fault(fault, _LASTING_FAULT_START_MS, length_ms, (faulty,), healthy)
    if numbers["restart"]:
        script += short_fault("restart", restart_ms, 500, ids[:1], ())

    seeds = ids[:2] if split_at_ms else ids[:4]
    late_joiners = ids[2:4]

    def peer_config(peer: str) -> dict[str, object]:
        return _config_with_name(peer) | {
            "seeds": [seed for seed in seeds if seed != peer],
            "join_at_ns": split_at_ms * NS_PER_MS if peer in late_joiners else 0,
            "metadata": {"relay_url": "relay-{instance}"},  # `{instance}` changes at each restart.
        }

    return _build_cluster(
        numbers, duration_ms, script, joining=True, own=peer_config, snapshots_ms=(restart_ms - 100, duration_ms)
    )


def _expect_agreement_at_the_end(facts: Facts) -> Iterator[Assertion]:
    yield KnowEachOther(from_ns=facts.end_ns, peers=facts.peers("swim")[:-1])


class LastingFault(SwimProperty):
    """Healthy peers know each other's membership, names and metadata 10 N probe intervals after they are connected.

    One of the N peers is dead, cut off, or cut off in one direction until the end. Before, the
    cluster was split while peers joined, and one peer may have restarted with other metadata.

    Catches the planted bugs STATE_NEVER_COMPARED, SEEDS_FORGOTTEN and OLD_METADATA_WINS.
    """

    scenarios = sim.space(
        _build_split_with_lasting_fault,
        peers=(5, 6),
        latency_ms=range(5, 61, 5),
        loss_ppm=(0, 20_000),
        split_at_ms=(0, 5_000),
        split_ms=(20_000, 200, 2_000),
        fault=range(len(_LASTING_FAULTS)),
        restart=(0, 1),
    )
    assertions = (AssertionTemplate(_expect_agreement_at_the_end),)
    max_examples = 12


_SPREAD_MS: Final = 5_000
"""By this time every peer has learned every name."""


def _build_returning_peer(numbers: Numbers) -> sim.Scenario:
    """Cut the last peer off until it holds the others Dead. Take many snapshots after its return."""
    ids = peer_ids(numbers["peers"])
    heal_ms = _SPREAD_MS + numbers["cut_ms"]
    script = short_fault("outage", _SPREAD_MS, numbers["cut_ms"], ids[-1:], ids[:-1])
    snapshots_ms = tuple(range(heal_ms, heal_ms + 10_001, 400))
    return _build_cluster(numbers, snapshots_ms[-1], script, own=_config_with_name, snapshots_ms=snapshots_ms)


def _expect_agreement_throughout(facts: Facts) -> Iterator[Assertion]:
    yield KnowEachOther(from_ns=_SPREAD_MS * NS_PER_MS, peers=facts.peers("swim")[:-1])


class ReturningPeer(SwimProperty):
    """Peers that never lose contact always resolve each other's names, even when a peer returns that held them Dead.

    Three or four peers have a name each. One is cut off for 14 to 20 s.

    Catches the planted bug DEATH_WRITES_TOMBSTONES, where the returning peer spreads tombstones of
    their names.
    """

    scenarios = sim.space(
        _build_returning_peer, peers=(3, 4), latency_ms=range(5, 61, 5), cut_ms=range(14_000, 20_001, 100)
    )
    assertions = (AssertionTemplate(_expect_agreement_throughout),)
    max_examples = 5


_LATE_JOIN_MS: Final = 30_000


def _build_late_join(numbers: Numbers) -> sim.Scenario:
    first, *_, last = peer_ids(numbers["peers"])

    def peer_config(peer: str) -> dict[str, object]:
        if peer == last:
            return {"seeds": [first], "join_at_ns": _LATE_JOIN_MS * NS_PER_MS}
        return _config_with_name(peer) | {"seeds": ["b" if peer == first else first]}

    return _build_cluster(numbers, _LATE_JOIN_MS + 5_000, [], joining=True, own=peer_config)


class JoinCost(SwimProperty):
    """A peer that joins gets the names from its seed. No other peer sends them again.

    There are three to six peers, and all but the last have a name. The last joins after 30 s, when
    gossip has ended.

    Catches the planted bug NAMES_SENT_AGAIN, where each join makes every member send all names.
    """

    scenarios = sim.space(_build_late_join, peers=range(3, 7), latency_ms=range(5, 61, 5))
    assertions = (join_sends_no_names_again,)
    max_examples = 3


_OVERLOAD_MS: Final = 40_000


def _build_slow_host(numbers: Numbers) -> sim.Scenario:
    slow = PeerSlow(at_ns=0, peer="b", factor_x100=numbers["factor_x100"], duration_ns=_OVERLOAD_MS * NS_PER_MS)
    return _build_cluster(
        numbers, _OVERLOAD_MS, [slow], own=lambda peer: {"names": [f"name-{peer}{i}" for i in range(3)]}
    )


class SlowHost(SwimProperty):
    """No peer is suspected while names spread and one peer handles under four messages a second. Probes alone need two.

    Three peers have three names each. The slow one stays slow for the whole 40 s. In some probe
    orders two Pings and an Ack reach it at once. They take 810 ms, which fits into the two phases
    of a probe.

    Catches the planted bug NAMES_DELAY_PROBES, where probes wait behind messages with names.
    """

    scenarios = sim.space(_build_slow_host, peers=(3,), latency_ms=range(5, 41, 5), factor_x100=(2_700,))
    assertions = (sim.EventCount(event_kind="SwimTransition", max=0),)
    max_examples = 5


def _build_slow_network(numbers: Numbers) -> sim.Scenario:
    ids = peer_ids(numbers["peers"])
    links = tuple(
        sim.scenario.LinkRef(source=source, target=target) for source in ids for target in ids if source != target
    )
    end_ms = 2 * _OVERLOAD_MS
    spike = LatencySpike(at_ns=0, links=links, factor_x100=numbers["factor_x100"], duration_ns=end_ms * NS_PER_MS)
    return _build_cluster(numbers, end_ms, [spike], snapshots_ms=(0, end_ms))


def _expect_all_alive_in_second_half(facts: Facts) -> Iterator[Assertion]:
    yield AllAliveThroughout(window_start_ns=facts.end_ns // 2, window_end_ns=facts.end_ns, peers=facts.peers("swim"))


class SlowNetwork(SwimProperty):
    """While round trips take up to four probe timeouts, no peer is declared Dead, and after 40 probe intervals none is suspected.

    All links of three or four peers are slow for the whole 80 s. A node learns each peer's timeout
    from its probes of that peer, which takes longer in some probe orders.

    Catches the planted bug NO_BACKOFF, where late Acks do not lengthen the timeouts.
    """

    scenarios = sim.space(_build_slow_network, peers=(3, 4), latency_ms=(100,), factor_x100=range(600, 951, 50))
    assertions = (AssertionTemplate(_expect_all_alive_in_second_half), only_dead_peers_declared_dead)
    max_examples = 5


_DEATH_MS: Final = 2_000


def _build_small_relay_queue(numbers: Numbers) -> sim.Scenario:
    death = PeerKill(at_ns=_DEATH_MS * NS_PER_MS, peer="a")
    cluster = swim_cluster(
        numbers, duration_ms=15_000, occupancy="wire", timeout_ms=400, script=(death,), snapshots_ms=(_DEATH_MS, 15_000)
    )
    relay = sim.scenario.RelayDecl(
        id=RELAY,
        ingress_capacity_bps=1_000_000,
        egress_capacity_bps_per_link=8_000,
        queue_depth_bytes=numbers["queue_bytes"],
    )
    return behind(relay, cluster)


def _expect_detection(facts: Facts) -> Iterator[Assertion]:
    after_ns = _DEATH_MS * NS_PER_MS
    yield PeerDetectedDeadWithin(peer="a", after_ns=after_ns, within_ns=facts.end_ns - after_ns)


class SmallRelayQueue(SwimProperty):
    """Behind a relay whose queue holds a few messages, all know of a death within 13 s, and no other peer is declared Dead.

    Catches the planted bug GOSSIP_FILLS_QUEUE.
    """

    scenarios = sim.space(
        _build_small_relay_queue, peers=(4,), latency_ms=range(5, 21, 5), queue_bytes=range(2_000, 2_601, 100)
    )
    assertions = (only_dead_peers_declared_dead, AssertionTemplate(_expect_detection))
    max_examples = 5
