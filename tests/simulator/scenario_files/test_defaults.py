"""What a scenario may leave out, and what it gets then."""

import tomllib
from pathlib import Path

import pytest

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import load, loads
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.errors import ScenarioError

HEAD = 'name = "short"\nseed = 1\nduration_ns = 5_000_000_000\n'
SHORT = (
    HEAD
    + """
peers = [{ id = "a", kind = "echo" }, { id = "b", kind = "echo" }, { id = "c", kind = "echo" }]
meshes = [{ shape = "full" }]

[[mutations]]
at_ns = 2_000_000_000
kind = "peer_kill"
peer = "a"
"""
)
SWIM = "{ probe_interval_ns = 1_000_000_000, suspicion_timeout_ns = 5_000_000_000 }"


def test_short_scenario_runs(tmp_path: Path) -> None:
    """Three peers and one fault need no link, tick or state; the bundle's scenario states them all."""
    path = tmp_path / "short.toml"
    path.write_text(SHORT, "utf-8")
    loaded = load(path, Kinds())
    result = run_to_bundle(loaded, tmp_path / "out", Kinds())
    assert result.termination.reason == "duration"
    text = (result.bundle / "scenario.toml").read_text("utf-8")
    assert loads(text, Kinds()) == read_resolved(text) == loaded.scenario
    plain = tomllib.loads(text)
    assert plain["default_tick"] == {"period_ns": 100_000_000}
    assert [peer["initial_state"] for peer in plain["peers"]] == ["ready"] * 3
    assert plain["default_link"] == {
        "latency_ns": 1_000_000,
        "jitter_stddev_ns": 0,
        "loss_prob_ppm": 0,
        "reorder_prob_ppm": 0,
        "bandwidth_bps": 125_000_000,
        "cold_dial_penalty_ns": 0,
        "cache_warm_after_ns": 0,
        "cache_invalidate_after_idle_ns": 30_000_000_000,
        "occupancy": "wire",
    }


@pytest.mark.parametrize(
    ("table", "policy"),
    [
        ("", LinkPolicy(occupancy="wire")),
        ("[default_link]", LinkPolicy(occupancy="arrival")),
        ("[default_link]\nlatency_ns = 5", LinkPolicy(latency_ns=5, occupancy="arrival")),
        ('[default_link]\noccupancy = "wire"', LinkPolicy(occupancy="wire")),
    ],
)
def test_default_link(table: str, policy: LinkPolicy) -> None:
    """Only a file without `[default_link]` gets the occupancy `wire`."""
    scenario = loads(SHORT + table, Kinds())
    assert scenario.default_link == policy
    assert loads(emit(scenario), Kinds()) == scenario


@pytest.mark.parametrize(
    ("kind", "config", "state"),
    [
        ("swim", SWIM, "alive"),
        ("stage", '{ name = "s", address = "s" }', "cold"),
        ("echo", "{}", "ready"),
        ("raft", "{}", "ready"),
    ],
)
def test_initial_state(kind: str, config: str, state: str) -> None:
    """A peer without `initial_state` gets that of its kind."""
    peers = ", ".join(f'{{ id = "{peer}", kind = "{kind}", kind_config = {config} }}' for peer in "abc")
    assert {peer.initial_state for peer in loads(f"{HEAD}peers = [{peers}]", Kinds()).peers} == {state}


def test_tick_only_where_needed() -> None:
    """A scenario whose peers all have a tick period of their own gets no other."""
    own = SHORT.replace('kind = "echo"', 'kind = "echo", tick_period_ns_override = 5_000_000')
    assert loads(own, Kinds()).default_tick_period_ns == 0


def test_unknown_kind_is_the_only_mistake() -> None:
    """No state is asked for where the kind is not known."""
    with pytest.raises(ScenarioError) as refusal:
        loads(HEAD + 'peers = [{ id = "a", kind = "ecko" }]', Kinds())
    assert [problem.field for problem in refusal.value.problems] == ["peers[0].kind"]
