"""A property against head-of-line (HOL) blocking: SWIM's gossip must not delay its probes at a slow relay.

All traffic passes through one relay, where a large message holds up the messages queued behind it.
The property checks both the symptom (late probes) and the safeguard (the message size limit).
"""

from collections.abc import Mapping
from typing import Any, Final

import simharness as sim
from simharness.simulator.checks.bounds import RelayQueueDepthBounded
from simharness.simulator.scenario.links import RelayDecl
from simharness.stateful.strategies import Numbers
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import RELAY, behind, swim_cluster

MAX_MESSAGE_BYTES: Final = 4_096
MAX_QUEUE_BYTES: Final = 65_536


def _build_relayed_cluster(numbers: Numbers) -> sim.Scenario:
    """Build a cluster with names and metadata to gossip, from the values that `sim.space` has drawn."""

    def peer_config(peer: str) -> Mapping[str, Any]:
        return {
            "names": [f"pp-stage-{peer}"],
            "metadata": {"relay_url": "https://use1-1.relay.example.org./", "node_name": f"stage-{peer}"},
        }

    cluster = swim_cluster(
        numbers, duration_ms=15_000, timeout_ms=500, suspicion_ms=3_000, occupancy="wire", own=peer_config
    )
    relay = RelayDecl(
        id=RELAY,
        ingress_capacity_bps=100_000_000,
        egress_capacity_bps_per_link=numbers["egress_each_bps"] * numbers["peers"],
        queue_depth_bytes=524_288,
    )
    return behind(relay, cluster)


class RelayHol(SwimProperty):
    """At a relay with limited egress, no probe is late and the queue stays short, because no message exceeds 4,096 bytes.

    Four to six peers exchange names and metadata through a relay with an egress of 7 to 9 kB a
    second for each peer. With less egress, the names alone would delay a probe. The round trip is
    at most a third of the direct timeout, so only the queue can make a probe late.

    Catches the planted bug COMBINED_PIGGYBACK: messages of seven kilobytes delay other probes, late
    probes cause more messages, and the queue never drains.
    """

    scenarios = sim.space(
        _build_relayed_cluster,
        peers=range(4, 7),
        latency_ms=range(10, 41, 10),
        jitter_ms=range(0, 6, 5),
        egress_each_bps=range(7_000, 9_001, 500),
    )
    assertions = (
        sim.checks.MessageSizeBounded(message_kind="Ping", max_bytes=MAX_MESSAGE_BYTES),
        sim.checks.MessageSizeBounded(message_kind="Ack", max_bytes=MAX_MESSAGE_BYTES),
        RelayQueueDepthBounded(relay=RELAY, max_bytes=MAX_QUEUE_BYTES),
        sim.EventCount(event_kind="SwimProbeTimedOut", max=0),
        sim.EventCount(event_kind="SwimTransition", max=0),
    )
    max_examples = 10
