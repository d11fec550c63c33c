"""Properties against the gossip flap, in which healthy SWIM peers alternate between Alive and Suspect forever.

The flap appears when the *probe budget* (the direct plus the indirect timeout) is close to the round
trip time. A suspected peer refutes the suspicion by raising its incarnation number, so a bound on
that number also detects the flap. docs/tutorials/gossip_flap.md walks through this example.
"""

from collections.abc import Iterator
from functools import partial

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.systems.swim.assertions import NoFlapWhileProbesOk, SelfIncarnationBounded
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import swim_cluster


class GossipFlap(sim.SimulationMachine):
    """No peer flaps while probes succeed both ways, and no incarnation number exceeds 15 in 20 seconds.

    Four to six peers have links of 120 to 150 ms, with a direct timeout of 200 ms. This is below
    the round trip, and the whole probe budget of 400 ms is only slightly above it. So jitter, cold
    dials and loss make many probes fail while every process is alive.

    Each failed probe causes one genuine suspicion and one new incarnation number. In measured runs,
    these alone gave numbers up to 7. If stale suspicions were refuted too, three runs of four
    exceeded the bound of 15. It is valid only for this space, which has no faults and lasts 20
    seconds.

    Catches the planted bugs REFUTE_STALE_CLAIM (the bound) and HEARSAY_OVER_EVIDENCE (the flap).
    """

    scenarios = sim.space(
        partial(swim_cluster, duration_ms=20_000, cold_dial_ms=200, timeout_ms=200),
        peers=range(4, 7),
        latency_ms=range(120, 151),
        jitter_ms=range(15, 41),
        loss_ppm=range(5_000, 30_001, 500),
    )
    assertions = (NoFlapWhileProbesOk.each_peer(), SelfIncarnationBounded.each_peer(max_value=15))
    max_examples = 8


class GossipFlapRules(SwimProperty):
    """Every node follows the protocol in the scenarios of `GossipFlap`.

    This is a separate property because an example ends at its first failure. A node usually breaks
    a rule before it flaps, so the broken rule would hide the flap.

    Catches the planted bug RELAY_LEAKS_REQUESTS.
    """

    scenarios = GossipFlap.scenarios
    max_examples = 8


def _expect_few_incarnations(facts: Facts) -> Iterator[Assertion]:
    """Bound the incarnations by what loss alone can cause. A probe fails if its direct path and each indirect one lose a message.

    At 3 % loss a peer expects 0.25 failed probes in a run with one indirect path, and 0.004 with three. Chance exceeds each bound
    in about one run of 100 million.
    """
    peers = facts.scenario.peers
    max_incarnation = 6 if len(peers) == 3 else 2
    for peer in peers:
        yield SelfIncarnationBounded(peer=peer.id, max_value=max_incarnation)


class GossipFlapHealthy(SwimProperty):
    """With a probe budget well above the round trip, the same cluster has no flap, and loss causes only a few new incarnations.

    This control shows that the flap comes from the probe budget and not from the harness.
    """

    scenarios = sim.space(
        partial(swim_cluster, duration_ms=20_000, cold_dial_ms=200, timeout_ms=600),
        peers=(3, 5, 8),
        latency_ms=range(20, 61),
        jitter_ms=range(15, 41),
        loss_ppm=range(5_000, 30_001, 500),
    )
    assertions = (NoFlapWhileProbesOk.each_peer(), AssertionTemplate(_expect_few_incarnations))
    max_examples = 12
