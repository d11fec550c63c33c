"""Overload on links that carry one message at a time."""

from pathlib import Path

import simharness as sim
from simharness.systems.swim.strategies import swim_cluster


def test_the_cluster_recovers_from_a_long_spike_of_latency() -> None:
    """Late Acks make the nodes back off, so the queues drain."""
    run = sim.simulate(Path(__file__).with_name("lasting_congestion.toml"))
    assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]


def test_a_distant_peer_is_suspected_only_until_its_timeout_has_grown() -> None:
    """The Acks of near peers do not shorten it again. Each round trip of `a` takes 2.4 timeouts."""
    links = tuple(sim.scenario.LinkRef(source=x, target=y) for near in "bcde" for x, y in (("a", near), (near, "a")))
    delay = sim.fault.RelayBuffer(at_ns=0, links=links, floor_ns=600 * sim.NS_PER_MS, duration_ns=200 * sim.NS_PER_S)
    scenario = swim_cluster(
        {"seed": 1, "peers": 5, "latency_ms": 20},
        duration_ms=200_000,
        occupancy="wire",
        interval_ms=1_000,
        timeout_ms=500,
        suspicion_ms=5_000,
        script=(delay,),
    )
    changes = sim.simulate(scenario).trace.of_kind("SwimTransition")
    assert changes
    assert max(change.at_ns for change in changes) < 60 * sim.NS_PER_S


def test_a_health_score_that_falls_does_not_prolong_a_suspicion() -> None:
    """The next probe is as late as the higher score has asked. That is no silence of the other members."""
    run = sim.simulate(Path(__file__).with_name("falling_health_score.toml"))
    assert {verdict.outcome for verdict in run.verdicts} == {"Pass"}
