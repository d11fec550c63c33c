"""The probe cycle, with and without loss."""

from functools import partial

import simharness as sim
from simharness.model.mutations import PeerKill
from simharness.model.units import NS_PER_MS
from simharness.properties.strategies import Numbers, peer_ids
from simharness.systems.swim.checks import (
    healthy_cluster,
)
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import swim_cluster


class HealthyCluster(SwimProperty):
    """In a cluster without faults, every probe is acknowledged (acked == sent), no peer changes state, and none refutes.

    Round trips take 10 to 150 ms, plus two cold dials for the first one. The probe budget is 600 ms, and a link is free again when
    the last byte has left. Exists for ACK_DISPATCHED_AS_PING: the original simulator handled every Ack as a Ping. None of its
    probes was ever acknowledged, and no assertion noticed.
    """

    scenarios = sim.space(
        partial(swim_cluster, duration_ms=6_000, cold_dial_ms=200, occupancy="wire"),
        peers=range(3, 13),
        latency_ms=range(5, 76, 5),
    )
    assertions = (healthy_cluster,)
    max_examples = 15


class DemandServed(SwimProperty):
    """After a failed send to a live peer, the sender probes that peer as soon as its current probe is over.

    Loss makes sends fail during other probes. No peer can die in the run of fifteen seconds, because the suspicion timeout is
    twenty. Exists for DEMAND_QUEUE_STUCK: requested probes never leave their queue, and no assertion of the catalogue would notice.
    """

    scenarios = sim.space(
        partial(
            swim_cluster,
            duration_ms=15_000,
            interval_ms=1_000,
            timeout_ms=300,
            suspicion_ms=20_000,
            config={"dead_reprobe_interval_ns": 0},
        ),
        peers=range(3, 7),
        latency_ms=range(20, 121, 10),
        loss_ppm=range(100_000, 250_001, 10_000),
    )
    max_examples = 12


class ProbesJoin(SwimProperty):
    """Each acknowledged probe was really answered: its Ping was sent, and the round trip is not shorter than the latency.

    Loss makes indirect probes frequent. So a helper often has two probes of one target: its own, and one for another peer. Exists
    for PROBE_KEY_SHARED: if both have the key (target, sequence), one Ack completes both, and the measured round-trip times are
    wrong.
    """

    scenarios = sim.space(
        partial(swim_cluster, duration_ms=20_000, timeout_ms=200, suspicion_ms=30_000),
        peers=range(4, 8),
        latency_ms=range(20, 91, 10),
        loss_ppm=range(100_000, 300_001, 10_000),
    )
    max_examples = 8


def _refuting(numbers: Numbers) -> sim.Scenario:
    kill = PeerKill(at_ns=6_000 * NS_PER_MS, peer=peer_ids(numbers["peers"])[-1])
    return swim_cluster(
        numbers,
        duration_ms=11_000,
        interval_ms=200,
        timeout_ms=100,
        suspicion_ms=numbers["suspicion_ms"],
        tick_ms=20,
        config={"max_piggyback": numbers["updates"]},
        script=(kill,),
    )


class SuspicionTimers(SwimProperty):
    """No peer is declared Dead before the full suspicion timeout has passed, or after it has answered.

    Loss and a short probe budget cause many suspicions that are refuted. One peer is killed after six seconds, so that every
    example has a death. In some examples a message carries only one update, so an Ack may come without the refutation. Exists for
    TIMER_SURVIVES_REFUTATION, where the timer of a refuted suspicion ends the next one too early, and for TIMER_SURVIVES_ACK.
    """

    scenarios = sim.space(
        _refuting,
        updates=(1, 6, 1, 2),
        suspicion_ms=(300, 400, 2_000),
        peers=range(3, 6),
        latency_ms=range(20, 61, 10),
        loss_ppm=range(50_000, 250_001, 10_000),
    )
    max_examples = 10
