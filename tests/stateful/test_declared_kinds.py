"""A scenario runs the kinds that its strategy received, and the faults that a caller injects."""

from pathlib import Path

import pytest
from hypothesis import find

import simharness as sim
from simharness.simulator.plugins.registry import KINDS
from tests.documents import ROOT

FIRST, SECOND = (sim.JsonKind("twin", sim.Node) for _ in range(2))


def test_two_kinds_of_a_scenario_need_two_names() -> None:
    with pytest.raises(sim.errors.ScenarioError, match="two host kinds have the name 'twin'"):
        sim.declare_peers({"a": (FIRST, {}), "b": (SECOND, {})}, tick_ns=1)


def test_a_name_stands_for_the_kind_of_the_latest_strategy() -> None:
    for kind in (FIRST, SECOND):
        find(sim.meshes(kind), lambda _: True)
        assert KINDS.get("twin") is kind


def test_a_fault_that_is_injected_by_hand_ends() -> None:
    class NoFaults(sim.SimulationMachine):
        scenarios = sim.meshes("echo")

    state = NoFaults.from_file(Path(ROOT, "scenarios/smoke/mesh3.toml"))
    peer = state.peers()[0]
    state.inject(sim.fault.PeerKill(at_ns=state.now_ns, peer=peer), lasts_ms=100)
    state.advance(ms=50)
    assert peer not in state.hosts
    state.advance(ms=100)
    assert peer in state.hosts
