"""`explain` names the faults that a failure needs, and the time from which on it was certain."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.report.story.causes import (
    describe_certainty,
    describe_failing_seeds,
    name_faults,
    needed_faults,
    unneeded_faults,
)
from simharness.search.shrink.causes import Explanation, explain
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.rng.streams import RedrawnRoot, Root
from simharness.simulator.scenario.faults.network import LossBurst
from simharness.simulator.scenario.faults.peers import PeerPause, Restart
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import OTHERS, RECORDER, SAME_KIND, After, Triggered
from simharness.simulator.scenario_files.loader import load, loads
from simharness.support.errors import InputError
from simharness.support.units import NS_PER_MS, NS_PER_S
from tests.documents import ROOT

TWO_CUTS = """
name = "two_cuts"
seed = 1
duration_ns = 1_000_000_000
meshes = [{}]
default_tick = { period_ns = 100_000_000 }
peers = [
    { id = "a", kind = "echo", initial_state = "ready", kind_config = { targets = ["b"] } },
    { id = "b", kind = "echo", initial_state = "ready" },
]
mutations = [
    { at_ns = 300_000_000, kind = "partition", peers_a = ["a"], peers_b = ["b"] },
    { at_ns = 500_000_000, kind = "heal" },
    { at_ns = 600_000_000, kind = "partition", peers_a = ["a"], peers_b = ["b"] },
]
assertions = [{ kind = "event_count", event_kind = "DropOnSend", max = 0 }]
"""


def _explain(scenario: Scenario, max_runs: int = 400) -> tuple[list[tuple[str, list[str]]], Explanation]:
    found = explain(scenario, Kinds(), max_runs)
    return needed_faults(found), found


@pytest.mark.slow
def test_a_forgotten_vote() -> None:
    """Three faults are needed. After both servers have restarted, nothing but a timeout is left to chance."""
    needed, found = _explain(sim.load(ROOT / "scenarios/raft/forgotten_vote.toml"))
    assert needed == [
        ("c: down, at 0.000 s", []),
        ("network cut: a | b, c, at 0.570 s", []),
        ("b: down, at 0.580 s", []),
    ]
    assert describe_failing_seeds(found).endswith("Without any one of them, none does.")
    assert unneeded_faults(found) == ["jitter: latency differs between messages"]
    assert found.is_complete
    assert found.certain_ns is not None
    assert 650 * NS_PER_MS <= found.certain_ns < 990 * NS_PER_MS
    assert describe_certainty(found).startswith("All 8 runs with other random numbers from 0.6")


def test_faults_that_replace_each_other() -> None:
    """One of two faults is enough. What ends a fault is no fault."""
    needed, found = _explain(loads(TWO_CUTS, Kinds()))
    assert needed == [("network cut: a | b, at 0.300 s", ["network cut: a | b, at 0.600 s"])]
    assert describe_failing_seeds(found) == "With this fault alone, 16 of 16 seeds fail. Without it, none does."
    assert "network cut: a | b, at 0.600 s" not in unneeded_faults(found)
    assert found.certain_ns == 0


@pytest.mark.parametrize(("last_s", "times"), [(1, "at 1.000 s"), (2, "at 1.000 s to 2.000 s")])
def test_faults_that_are_alike_share_a_line(last_s: int, times: str) -> None:
    pauses = [PeerPause(at_ns=at_s * NS_PER_S, peer="a", duration_ns=1) for at_s in (1, last_s)]
    assert name_faults(pauses) == name_faults(pauses[::-1]) == [f"a: paused, 2 times, {times}"]


def test_too_few_runs() -> None:
    """The result says that fewer faults may be enough."""
    _, found = _explain(loads(TWO_CUTS, Kinds()), 1)
    assert not found.is_complete
    assert "Fewer may be enough" in describe_failing_seeds(found)


@pytest.mark.slow
def test_an_owner_of_a_name_dies() -> None:
    """The planted bug deletes the name of a dead node although another one has it too."""
    needed, _ = _explain(_with_bug("name_of_two", "NAME_DIES_WITH_ONE_OWNER"))
    assert needed == [("a: down, at 10.000 s", [])]


@pytest.mark.slow
def test_restarts_without_names() -> None:
    """The planted bug leaves restarted peers without the names of others. A pause before the restarts is not to blame."""
    scenario = _with_bug("names_after_restarts", "STATE_NEVER_COMPARED")
    pause = PeerPause(at_ns=5 * NS_PER_S, peer="a", duration_ns=100 * NS_PER_MS)
    needed, found = _explain(replace(scenario, mutations=(pause, *scenario.mutations)), 100)
    assert needed == [("restart: b, c, d, e, at 10.000 s", [])]
    assert name_faults(found.others) == ["a: paused, at 5.000 s"]


@pytest.mark.slow
def test_a_death_during_pauses() -> None:
    """The death that the assertion is about stays. Many pauses have one description."""
    needed, _ = _explain(_with_bug("short_pauses", "PAUSE_RESTARTS_SUSPICIONS"), 60)
    assert {faults.partition(",")[0] for faults, _ in needed} == {"b: down", "a: paused", "c: paused"}


@pytest.mark.slow
def test_an_entry_of_an_old_term() -> None:
    """Of the faults after each election, those that keep a new leader from copying its entries are needed."""
    bug = {"bugs": ["old_term_committed"], "snapshot_every": 3}
    loaded = load(
        ROOT / "scenarios/raft/leader_dies.toml", Kinds(), seed=2, reconfigure=lambda _, config: {**config, **bug}
    )
    lost = LossBurst(
        at_ns=0, links=(LinkRef(source=RECORDER, target=SAME_KIND),), prob_ppm=1_000_000, duration_ns=NS_PER_S
    )
    faults = ((50 * NS_PER_MS, lost), (1_900 * NS_PER_MS, Restart(at_ns=0, peers=(OTHERS,), down_ns=NS_PER_S)))
    scenario = replace(
        loaded.scenario,
        duration_ns=20 * NS_PER_S,
        triggered=tuple(
            Triggered(after=After(event="BecameLeader", nth=nth, delay_ns=delay_ns), mutation=fault)
            for nth in range(1, 6)
            for delay_ns, fault in faults
        ),
        assertions=(NamedCheck(kind="same_commands_applied"),),
    )
    ((needed, _),) = _explain(scenario)[0]
    assert needed.startswith("loss burst: @recorder to @same_kind, 3 times, 0.050 s after BecameLeader 1 to ")


def _with_bug(file: str, bug: str) -> Scenario:
    overrides = Overrides.parse([bug])
    return load(ROOT / f"scenarios/operations/{file}.toml", Kinds(), reconfigure=overrides.reconfigure).scenario


@pytest.mark.slow
def test_the_gossip_flap() -> None:
    """A scenario without mutations needs an impairment of its links."""
    assert _explain(sim.load(ROOT / "scenarios/reproduction/gossip_flap.toml"), 40)[0] == [
        ("jitter: latency differs between messages", [])
    ]


def test_a_passing_scenario_is_refused() -> None:
    """A scenario without a failure is refused."""
    with pytest.raises(InputError):
        explain(sim.load(ROOT / "scenarios/raft/healthy.toml"), Kinds(), 1)


def test_new_random_numbers_from_a_time_on() -> None:
    """Streams that exist change in place, later ones too. Without a change, nothing differs from the usual numbers."""
    root, usual = RedrawnRoot(7), Root(7)
    early = root.link("a", "b")
    same = usual.link("a", "b")
    assert [early.u64() for _ in range(3)] == [same.u64() for _ in range(3)]
    root.redraw(8)
    assert early.u64() != same.u64()
    assert root.link("a", "c").state == Root(8).link("a", "c").state
