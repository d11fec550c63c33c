"""Faults that wait for an event."""

from collections.abc import Sequence
from typing import Any

import pytest

from simharness.simulator.engine.engine import Engine
from simharness.simulator.hosts.host import Action, RecordEvent
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario.faults.network import LossBurst, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerPause
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.triggers import OTHERS, RECORDER, SAME_KIND, After, Triggered, resolve_targets
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import ScenarioError
from tests.simulator.engine.scripted import MS, ConstantNetwork, Log, ScriptedKind, disks_of, scenario


def leading(host: Any, now_ns: int) -> Sequence[Action]:
    """Become leader at the second tick."""
    return (RecordEvent({"kind": "BecameLeader"}),) if host.ticks == 2 else ()


def mutations_of(*triggered: Triggered) -> list[tuple[int, Mutation]]:
    """Return the times and mutations of a run, and the times of the elections before them."""
    log, script = Log(), scenario("a", "b", "c", triggered=triggered)
    Engine(
        script, network=ConstantNetwork(), kinds={"scripted": ScriptedKind(leading)}, disks=disks_of(script), sink=log
    ).run()
    elected = [(at_ns, host) for at_ns, host, _, event in log.lines() if event["kind"] == "BecameLeader"]
    assert len(elected) >= 2
    return [(at_ns, event["mutation"]) for at_ns, event in log.of_kind("Mutation")], elected  # type: ignore[return-value]


def test_a_fault_hits_the_peer_that_recorded_the_event() -> None:
    """The second election, 3 ms later."""
    after = After(event="BecameLeader", nth=2, delay_ns=3 * MS)
    applied, elected = mutations_of(Triggered(after=after, mutation=PeerKill(at_ns=0, peer=RECORDER)))
    at_ns, leader = elected[1]  # type: ignore[misc]
    assert applied == [(at_ns + 3 * MS, {"at_ns": at_ns + 3 * MS, "kind": "peer_kill", "peer": leader})]


def test_only_the_events_of_some_peers_count() -> None:
    """The first election that one of them wins is a later one of the run."""
    elected = mutations_of()[1]
    for place, (at_ns, leader) in enumerate(elected):  # type: ignore[misc]
        rest = tuple(host for _, host in elected[place:])  # type: ignore[misc]
        after = After(event="BecameLeader", peers=rest)
        applied, _ = mutations_of(Triggered(after=after, mutation=PeerKill(at_ns=0, peer=RECORDER)))
        assert applied == [(at_ns, {"at_ns": at_ns, "kind": "peer_kill", "peer": leader})]


def test_an_event_that_never_comes_triggers_nothing() -> None:
    """Neither does one of another kind."""
    for after in (After(event="BecameLeader", nth=9), After(event="Other")):
        assert mutations_of(Triggered(after=after, mutation=PeerKill(at_ns=0, peer=RECORDER)))[0] == []


def test_the_run_says_what_was_not_applied() -> None:
    """An event that does not occur, or not often enough, and a partition whose sides are the same peer."""
    kill = PeerKill(at_ns=0, peer=RECORDER)
    script = scenario(
        "a",
        "b",
        triggered=(
            Triggered(after=After(event="Other"), mutation=kill),
            Triggered(after=After(event="BecameLeader", nth=9), mutation=kill),
            Triggered(
                after=After(event="BecameLeader"), mutation=Partition(at_ns=0, peers_a=(RECORDER,), peers_b=(RECORDER,))
            ),
            Triggered(after=After(event="BecameLeader"), mutation=PeerPause(at_ns=0, peer=RECORDER, duration_ns=1)),
            Triggered(after=After(event="BecameLeader", delay_ns=10**12), mutation=kill),
        ),
    )
    engine = Engine(
        script, network=ConstantNetwork(), kinds={"scripted": ScriptedKind(leading)}, disks=disks_of(script), sink=Log()
    )
    engine.run()
    assert engine.not_applied() == (
        "partition after event 1 of kind BecameLeader was not applied: the peers on its two sides are the same",
        "peer_kill after event 1 of kind Other was not applied: the event occurred 0 times",
        "peer_kill after event 9 of kind BecameLeader was not applied: the event occurred 2 times",
        "peer_kill after event 1 of kind BecameLeader was not applied: it was due after the end of the run",
    )


@pytest.mark.parametrize(
    ("mutation", "meant"),
    [
        (
            Partition(at_ns=0, peers_a=(RECORDER,), peers_b=(OTHERS,)),
            [Partition(at_ns=7, peers_a=("b",), peers_b=("a", "c"))],
        ),
        (Partition(at_ns=0, peers_a=(RECORDER,), peers_b=("b",)), []),
        (
            PeerPause(at_ns=0, peer=OTHERS, duration_ns=1),
            [PeerPause(at_ns=7, peer="a", duration_ns=1), PeerPause(at_ns=7, peer="c", duration_ns=1)],
        ),
        (
            LossBurst(at_ns=0, links=(LinkRef(source=OTHERS, target=RECORDER),), prob_ppm=1, duration_ns=1),
            [
                LossBurst(
                    at_ns=7,
                    links=(LinkRef(source="a", target="b"), LinkRef(source="c", target="b")),
                    prob_ppm=1,
                    duration_ns=1,
                )
            ],
        ),
        (PeerKill(at_ns=0, peer="c"), [PeerKill(at_ns=7, peer="c")]),
        (PeerKill(at_ns=0, peer=SAME_KIND), [PeerKill(at_ns=7, peer="a")]),
    ],
)
def test_placeholders_resolve_to_peers(mutation: Mutation, meant: list[Mutation]) -> None:
    """`@recorder` is the peer that recorded the event, `@others` is every other one, `@same_kind` every other one of its kind."""
    assert list(resolve_targets(mutation, 7, "b", {"a": "raft", "b": "raft", "c": "raft_client"})) == meant


HEAD = """
name = "x"
seed = 1
duration_ns = 1_000_000_000
[default_tick]
period_ns = 100_000_000
[default_link]
latency_ns = 1_000
jitter_stddev_ns = 0
loss_prob_ppm = 0
reorder_prob_ppm = 0
bandwidth_bps = 1_000_000
cold_dial_penalty_ns = 0
cache_warm_after_ns = 0
cache_invalidate_after_idle_ns = 1_000_000_000
[[peers]]
id = "a"
kind = "echo"
initial_state = "ready"
[[peers]]
id = "b"
kind = "echo"
initial_state = "ready"
[[meshes]]
[[mutations]]
kind = "partition"
peers_a = ["@recorder"]
peers_b = ["@others"]
"""


def test_a_scenario_file_names_the_event() -> None:
    """`after` stands in place of `at_ns`; what is written loads to the same."""
    loaded = loads(HEAD + 'after = { event = "EchoReceived", nth = 2, delay_ns = 5, peers = ["b"] }', Kinds())
    (found,) = loaded.triggered
    assert found.after == After(event="EchoReceived", nth=2, delay_ns=5, peers=("b",))
    assert found.mutation == Partition(at_ns=0, peers_a=(RECORDER,), peers_b=(OTHERS,))
    assert loads(emit(loaded), Kinds()) == loaded


def test_links_to_all_others_are_those_that_exist() -> None:
    """In a chain not every peer has a link to every other. A link that is named has to exist."""
    peer = '[[peers]]\nid = "c"\nkind = "echo"\ninitial_state = "ready"\n[[links]]\nfrom = "a"\nto = "b"\n'
    chain = HEAD.partition("[[meshes]]")[0] + peer
    lossy = '[[mutations]]\nkind = "loss_burst"\nduration_ns = 5\nprob_ppm = 5\nafter = { event = "EchoReceived" }\n'
    loads(chain + lossy + 'links = [{ from = "@recorder", to = "@others" }]', Kinds())
    with pytest.raises(ScenarioError, match="no link or relayed route a -> c"):
        loads(chain + lossy + 'links = [{ from = "a", to = "c" }]', Kinds())


@pytest.mark.parametrize(
    ("line", "fields"),
    [
        ("after = { nth = 2 }", "mutations[0].after.event"),
        ('after = { event = "X", nth = 0 }', "mutations[0].after.nth"),
        ('after = { event = "X", delay_ns = -1 }', "mutations[0].after.delay_ns"),
        ('after = { event = "X", peers = ["b", "z"] }', "mutations[0].after.peers[1]"),
        ('after = "X"', "mutations[0].after"),
        ('after = { event = "X" }\nat_ns = 5', "mutations[0].after"),
        ("at_ns = 5", "mutations[0].peers_a[0] mutations[0].peers_b[0]"),
    ],
)
def test_a_mistake_is_named(line: str, fields: str) -> None:
    """The targets stand for peers only where an event is named."""
    with pytest.raises(ScenarioError) as caught:
        loads(HEAD + line, Kinds())
    assert [problem.field for problem in caught.value.problems] == fields.split()
