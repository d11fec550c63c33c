"""Skipped ticks change no record of a SWIM run."""

import pytest

from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.stateful.seeded_examples import SeededExamples, property_named
from simharness.systems.swim.node import SwimNode

NAMES = ("mesh_under_faults", "pause_excused", "restart_rejoin", "names_in_operation", "cluster_operation")
CASES = [
    pytest.param(name, seed, marks=[pytest.mark.slow] if seed or name != "pause_excused" else [])
    for name in NAMES
    for seed in range(4)
]


@pytest.mark.parametrize(("name", "seed"), CASES)
def test_against_a_node_that_works_at_every_tick(name: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Events and snapshots are equal, and the oracle really has more ticks."""
    scenario = SeededExamples(name, property_named(name)).example(seed).scenario
    ticks, tick = [], SwimNode.tick
    monkeypatch.setattr(SwimNode, "tick", lambda node, now_ns: ticks.append(now_ns) or tick(node, now_ns))
    skipping, few = simulate(scenario, KINDS).records, len(ticks)
    monkeypatch.setattr(SwimNode, "_next_due", lambda node: 0)
    assert simulate(scenario, KINDS).records == skipping
    assert len(ticks) - few > few
