"""A known weakness of SWIM on links that carry one message at a time."""

from pathlib import Path

import pytest

import simharness as sim


@pytest.mark.xfail(reason="probes still time out 20 s after the spike", raises=AssertionError)
def test_the_cluster_recovers_from_a_long_spike_of_latency() -> None:
    """The property `mesh_under_faults` finds such a case in one example of two hundred if its links have this occupancy."""
    run = sim.simulate(Path(__file__).with_name("lasting_congestion.toml"))
    assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]
