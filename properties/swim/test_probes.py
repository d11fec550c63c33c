"""Properties of SWIM's probe cycle, with and without message loss.

`sim.space` draws one value from each range and passes them to `swim_cluster`. Every `SwimProperty`
also checks each node against a model of the protocol, so `DemandServed` needs no assertion of its own.
"""

from functools import partial

import simharness as sim
from simharness.systems.swim.checks import healthy_cluster
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import swim_cluster


class HealthyCluster(SwimProperty):
    """In a cluster without faults, every probe is acknowledged (acked == sent), no peer changes state, and none refutes.

    Round trips take 10 to 150 ms, plus two cold dials for the first one. The probe budget is 600
    ms, and a link is free again when the last byte has left.

    Catches the planted bug ACK_DISPATCHED_AS_PING: the original simulator handled every Ack as a
    Ping. None of its probes was ever acknowledged, and no assertion noticed.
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

    Loss makes sends fail during other probes. No peer can die in the run of fifteen seconds,
    because the suspicion timeout is twenty.

    Catches the planted bug DEMAND_QUEUE_STUCK: requested probes never leave their queue, and no
    assertion of the catalogue would notice.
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
