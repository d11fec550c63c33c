"""What a Pass says that its faults have hit."""

import pytest

import simharness as sim
from simharness.report.coverage_text import hit_table, not_hit, statistics
from simharness.report.summary import details
from simharness.search.coverage.goals import Goal, GoalKind
from simharness.search.coverage.hits import Hits
from simharness.search.draws._hypothesis import draw_from
from simharness.search.faults.effects import Effects, LeaderChange
from simharness.search.options import Options
from simharness.search.result import SearchResult
from simharness.simulator.scenario.faults.peers import is_killed
from tests.stateful.running import explore, record

fault = sim.fault
((SCENARIO, _),) = draw_from(sim.meshes("echo", peers=2), ())


def hits_of(*effective, without_effect=(), leaders=(), blocks=()) -> Hits:
    effects = Effects()
    effects.complete((), (*effective, *without_effect))
    effects.effective, effects.leaders = effective, list(leaders)
    effects.blocks = blocks
    hits = Hits()
    hits.add(effects, SCENARIO)
    return hits


def pass_with(hits: Hits, allowed_kinds=(), name: str = "") -> SearchResult:
    result = SearchResult(name)
    result.hits, result.is_finished = hits, True
    result.goals = {Goal(GoalKind.FAULT, kind): True for kind in allowed_kinds}
    return result


def loss(*pairs):
    links = tuple(sim.scenario.LinkRef(source=source, target=target) for source, target in pairs)
    return fault.LossBurst(links=links, prob_ppm=1, duration_ns=1)


@pytest.mark.parametrize(
    ("mutation", "targets"),
    [
        (fault.Partition(peers_a=("a", "b"), peers_b=("c",)), "a b"),
        (loss("ab", "ca"), "a"),
        (loss("ab", "ba"), "a b"),
        (loss("ab", "cd"), "a b c d"),
        (fault.Restart(peers=("a", "b"), down_ns=1), "a b"),
        (fault.RelayKill(relay="R"), "R"),
        (fault.MessageLoss(message_kind="put", duration_ns=1), "network"),
        (fault.Heal(), ""),
        (fault.ClockOffset(peer="a", offset_ns=0), ""),
    ],
)
def test_the_targets_of_a_fault(mutation, targets: str) -> None:
    assert list(hits_of(mutation).by_target) == targets.split()


def test_the_gaps_of_many_searches_share_a_line() -> None:
    kill = hits_of(fault.PeerKill(peer="a"))
    records = [
        record(pass_with(kill, [kind], name)) for name, kind in {"p": "stall", "q": "restart", "r": "stall"}.items()
    ]
    assert list(details(records[:2], Options(), is_verbose=False)) == ["p: Not tried: stall.", "q: Not tried: restart."]
    assert list(details(records, Options(), is_verbose=False)) == ["Not tried: stall (in p, r); restart (in q)."]


def test_a_required_fault_that_was_not_tried_is_named_once() -> None:
    result = pass_with(Hits(), ["stall"])
    result.requires = ("stall", "restart")
    assert (record(result).not_tried, record(result).warnings) == (["stall"], ["the search never tried restart"])


def test_a_fault_hits_the_leader_of_its_moment() -> None:
    leaders = [LeaderChange(10, "a", is_guess=False), LeaderChange(20, "b", is_guess=False)]
    hits = hits_of(*(fault.PeerKill(at_ns=at_ns, peer="a") for at_ns in (5, 15, 25)), leaders=leaders)
    assert next(statistics(record(pass_with(hits)))) == "Hit the leader: 1 fault in 1 example, with 1 change of leader."
    assert hit_table(hits) == [["fault", "hits", "a", "the leader"], ["peer_kill", "3", "3", "1"]]
    assert list(not_hit(pass_with(hits, ["peer_kill"]), ["a"])) == []


def test_what_was_never_hit_is_not_tried() -> None:
    hits = hits_of(
        fault.PeerKill(peer="a"), without_effect=[loss("bc")], leaders=[LeaderChange(0, "b", is_guess=False)]
    )
    assert list(not_hit(pass_with(hits, ["peer_kill", "loss_burst", "stall"]), "abc")) == [
        *("stall", "loss_burst, which had no effect"),
        *("faults at `b`, `c`", "faults at the leader"),
    ]


def test_a_guessed_leader_is_not_reported() -> None:
    hits = hits_of(fault.PeerKill(peer="a"), leaders=[LeaderChange(0, "a", is_guess=True)])
    assert (hits.leader, hits.on_leader) == (None, 0)
    assert "leader" not in "".join(details([record(pass_with(hits))], Options(), is_verbose=True))


def test_a_block_without_a_hit_is_not_tried() -> None:
    hits = hits_of(
        *(fault.PeerKill(at_ns=at_ns, peer="a") for at_ns in (10, 25, 45)), blocks=[range(10, 20), range(30, 40)]
    )
    assert hits.by_block == [1, 0]
    assert list(not_hit(pass_with(hits), [])) == ["faults with an effect in `world.faults` block 2 of 2"]


def test_a_restart_of_a_killed_peer_has_no_effect() -> None:
    effects = Effects()
    effects.complete((), [fault.PeerKill(at_ns=10, peer="a"), fault.PeerResurrect(at_ns=20, peer="a")])
    restarts = [fault.Restart(at_ns=at_ns, peers=("a",), down_ns=1) for at_ns in (5, 15, 25)]
    assert [restart.count_effects(effects) for restart in restarts] == [1, 0, 1]


def test_a_restart_starts_a_killed_peer() -> None:
    effects = Effects()
    effects.complete((), [fault.PeerKill(at_ns=10, peer="a"), fault.Restart(at_ns=20, peers=("b", "a"), down_ns=5)])
    assert [is_killed("a", at_ns, effects) for at_ns in (15, 25, 35)] == [True, True, False]


@pytest.mark.slow
def test_a_property_says_what_it_has_hit() -> None:
    class Restarts(sim.SimulationMachine):
        scenarios, max_examples, max_duration_ms = sim.meshes("echo", peers=2), 5, 500
        assertions = (sim.EventCount(event_kind="EchoReceived", min=0, max=1000),)
        faults = sim.faults(fault.Restart, peers=["a"])

    result, _ = explore(Restarts)
    total = result.counters["restart"]
    assert list(details([record(result)], Options(), is_verbose=False)) == []
    (verbose,) = details([record(result)], Options(), is_verbose=True)
    assert verbose.split()[1:7] == ["fault", "hits", "a", "restart", str(total), str(total)]
