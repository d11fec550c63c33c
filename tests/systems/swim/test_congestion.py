"""Suspicions must not cause so many Pings that a congestion never ends."""

from pathlib import Path

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from simharness.simulator.scenario_files.loader import load


def test_a_congested_cluster_converges() -> None:
    """Suspicions of peers that are heard all the time are extended, and their Pings must not keep the links full."""
    scenario = load(str(Path(__file__).with_name("congestion.toml")), Kinds()).scenario
    assert [verdict.outcome for verdict in simulate(scenario, Kinds()).verdicts] == ["Pass"]
