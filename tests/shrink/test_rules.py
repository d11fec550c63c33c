"""What a shrink may take away (ruling K11): a fault that is left still ends, peers keep their routes, assertions what they need."""

from typing import Any

import pytest
from msgspec.structs import replace

from simharness.contracts.assertions import (
    AllAliveAt,
    Assertion,
    ConvergenceAfter,
    EventCount,
    MessageSizeBounded,
    NameResolvesWithin,
    PeerDetectedDeadWithin,
    TrainProgress,
)
from simharness.contracts.fault_ends import LASTING
from simharness.contracts.links import RelayDecl
from simharness.contracts.mutations import (
    ClockDrift,
    ClockOffset,
    Heal,
    Mutation,
    OneWayCut,
    Partition,
    PeerKill,
    PeerResurrect,
    RelayBoot,
    RelayCapacityChange,
    RelayKill,
)
from simharness.contracts.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario, SnapshotDecl
from simharness.properties import session_options
from simharness.properties.registry import property_named
from simharness.properties.session_options import KINDS, Options
from simharness.shrink import passes
from simharness.shrink.rules import may_become
from simharness.shrink.shrinker import Shrinker
from simharness.simulation import simulate
from simharness.systems.swim.members import MemberList
from tests.engine.scripted import POLICY

PEERS = "abcde"
RELAY = RelayDecl(
    id="R",
    ingress_capacity_bps=1_000,
    egress_capacity_bps_per_link=1_000,
    queue_depth_bytes=500,
    cold_start_penalty_ns=7,
)


def scenario(*mutations: Mutation, **more: Any) -> Scenario:
    """Four peers and a stage: a, b and c in a mesh, d and e joined by a relay, c and d by links."""
    peers = tuple(
        PeerDecl(id=i, kind="stage" if i == "b" else "echo", initial_state="ready", kind_config={}) for i in PEERS
    )
    links = [LinkDecl(source=one, target=two, via="R") for one, two in ("de", "ed")]
    links += [LinkDecl(source=one, target=two) for one, two in ("cd", "dc")]
    fields: dict[str, Any] = {
        "name": "x",
        "seed": 1,
        "duration_ns": 50,
        "default_tick_period_ns": 10,
        "default_link": replace(POLICY, loss_prob_ppm=50_000, latency_ns=20),
        "peers": peers,
        "relays": (RELAY,),
        "meshes": (MeshDecl(peers=("a", "b", "c")),),
        "links": tuple(links),
        "mutations": mutations,
    }
    return Scenario(**(fields | more))


def allows(original: Scenario, *mutations: Mutation, by_mutations: bool = True, **more: Any) -> bool:
    """Tell whether a scenario may become the same with these mutations."""
    return may_become(original, replace(original, mutations=mutations, **more), by_mutations=by_mutations)


def network(original: Scenario, **more: Any) -> bool:
    """Tell whether a scenario may have another network."""
    return may_become(original, replace(original, **more), by_mutations=True)


ENDED = {
    "partition": (Partition(at_ns=5, peers_a=("a",), peers_b=("b",)), Heal(at_ns=9)),
    "one_way_cut": (OneWayCut(at_ns=5, peers_a=("a",), peers_b=("b",)), Heal(at_ns=9)),
    "peer_kill": (PeerKill(at_ns=5, peer="a"), PeerResurrect(at_ns=9, peer="a")),
    "relay_kill": (RelayKill(at_ns=5, relay="R"), RelayBoot(at_ns=9, relay="R")),
    "relay_capacity_change": (
        RelayCapacityChange(at_ns=5, relay="R", ingress_capacity_bps=1),
        RelayCapacityChange(at_ns=9, relay="R", ingress_capacity_bps=1_000),
    ),
    "clock_offset": (ClockOffset(at_ns=5, peer="a", offset_ns=3), ClockOffset(at_ns=9, peer="a", offset_ns=0)),
    "clock_drift": (ClockDrift(at_ns=5, peer="a", drift_ppm=3), ClockDrift(at_ns=9, peer="a", drift_ppm=0)),
}


def test_every_fault_that_lasts_is_here() -> None:
    """Those that end a process are ended like a kill."""
    lasting = {str(of.__struct_config__.tag) for of in LASTING}
    assert lasting == {*ENDED, "worker_exit", "process_exit", "process_signal"}


@pytest.mark.parametrize("kind", ENDED)
def test_a_fault_goes_alone_or_with_its_end(kind: str) -> None:
    """The fault, or both, may go; its end alone may not, nor come later or after the end of the run; earlier it may."""
    fault, end = ENDED[kind]
    original = scenario(fault, end)
    assert allows(original, end)
    assert allows(original)
    assert not allows(original, fault)
    assert not allows(original, fault, replace(end, at_ns=10))
    assert allows(original, fault, replace(end, at_ns=8), duration_ns=8)


def test_ends_that_are_shared() -> None:
    """One heal ends two cuts, one resurrection two kills: they stay until the last of what they end is gone."""
    first, second = (Partition(at_ns=at_ns, peers_a=("a",), peers_b=(peer,)) for at_ns, peer in ((1, "b"), (2, "c")))
    heal, late = Heal(at_ns=9), Heal(at_ns=12)
    original = scenario(first, second, heal, late)
    assert allows(original, first, heal)
    assert allows(original, second, heal)
    assert allows(original, heal)
    assert not allows(original, second)
    assert not allows(original, first, second, late)
    kills = (PeerKill(at_ns=1, peer="a"), PeerKill(at_ns=3, peer="a"))
    back, again = (PeerResurrect(at_ns=at_ns, peer="a") for at_ns in (2, 9))
    between = scenario(kills[0], back, kills[1], again)
    assert not allows(between, kills[0], again)  # down between the two, where it was up
    assert allows(between, kills[0], back)
    assert allows(between, kills[1], again)


def test_peers_keep_their_routes() -> None:
    """A mesh, a link, a relay may go only if no peer that stays needs it."""
    original = scenario()
    assert not network(original, meshes=())
    assert not network(original, links=original.links[1:])
    assert not network(original, relays=(), links=original.links[2:])
    without_e = tuple(peer for peer in original.peers if peer.id != "e")
    assert network(original, peers=without_e, relays=(), links=original.links[2:])
    twice = replace(original, meshes=(*original.meshes, MeshDecl(peers=("a", "b"))))
    assert network(twice, meshes=original.meshes)


def test_the_only_seed_of_a_peer_stays() -> None:
    """A list of ids in a `kind_config` does not become empty."""
    peers = tuple(
        PeerDecl(id=i, kind="echo", initial_state="ready", kind_config={"seeds": seeds})
        for i, seeds in (("a", []), ("b", ["a"]), ("c", ["a"]))
    )
    original = scenario(peers=peers, meshes=(MeshDecl(),), links=(), relays=())
    allowed = [one for one in passes.without_peers(original) if may_become(original, one, by_mutations=True)]
    assert [[peer.id for peer in one.peers] for one in allowed] == [["a", "b"], ["a", "c"]]


def needing(assertion: Assertion, *mutations: Mutation) -> Scenario:
    """Return a scenario with one assertion and three snapshots."""
    return scenario(*mutations, assertions=(assertion,), snapshots=tuple(SnapshotDecl(at_ns=n) for n in (5, 15, 25)))


@pytest.mark.parametrize(
    ("assertion", "free"),
    [
        (ConvergenceAfter(after_ns=10, within_ns=10, peers=("a", "b")), (0, 2)),
        (PeerDetectedDeadWithin(peer="a", after_ns=15, within_ns=10), (0, 1)),
        (NameResolvesWithin(name="n", observers=("a",), from_ns=15, within_ns=5), (0, 2)),
        (AllAliveAt(at_ns=30, peers=("a", "b")), ()),
        (MessageSizeBounded(message_kind="Ping", max_bytes=9), (0, 1, 2)),
    ],
)
def test_snapshots_that_are_looked_at_stay(assertion: Assertion, free: tuple[int, ...]) -> None:
    """Who waits for a snapshot that shows something fails without it."""
    original = needing(assertion)
    for place in range(3):
        fewer = original.snapshots[:place] + original.snapshots[place + 1 :]
        assert network(original, snapshots=fewer) == (place in free)


def test_what_must_be_noticed_must_happen() -> None:
    """A death that everybody has to notice stays, whole; others may go. A peer that must be found dead is dead for as long."""
    kill, other, back = PeerKill(at_ns=5, peer="a"), PeerKill(at_ns=5, peer="c"), PeerResurrect(at_ns=45, peer="a")
    original = needing(PeerDetectedDeadWithin(peer="a", after_ns=6, within_ns=30), kill, other, back)
    assert allows(original, kill, back)
    assert not allows(original, other, back)
    assert not allows(original, kill, other, replace(back, at_ns=30))


def test_too_few_events_need_time_and_peers() -> None:
    """A count that is too low does not come from a shorter run, fewer peers or, unless they are to blame, fewer mutations."""
    kill = PeerKill(at_ns=5, peer="a")
    original = needing(EventCount(event_kind="EchoReceived", min=5), kill)
    assert allows(original)
    assert not allows(original, by_mutations=False)
    assert not network(original, duration_ns=40)
    assert not network(original, default_link=replace(original.default_link, latency_ns=0))
    assert network(original, snapshots=())
    fewer = next(one for one in passes.without_peers(needing(TrainProgress(after_ns=1, within_ns=9, min_steps=1))))
    assert not may_become(needing(fewer.assertions[0]), fewer, by_mutations=True)


@pytest.mark.parametrize(
    ("defect", "space", "seed"),
    [
        ("ONE_STEP_REFUTE", "restart_rejoin", 1),
        pytest.param("FALSE_DEATH_ERASES_NAMES", "names_survive", 0, marks=pytest.mark.slow),
        pytest.param("COMBINED_PIGGYBACK", "message_size", 0, marks=pytest.mark.slow),
        pytest.param("COMBINED_PIGGYBACK", "relay_hol", 0, marks=pytest.mark.slow),
        pytest.param("HEARSAY_OVER_EVIDENCE", "gossip_flap", 1, marks=pytest.mark.slow),
        pytest.param("REFUTE_STALE_CLAIM", "gossip_flap", 0, marks=pytest.mark.slow),
        pytest.param("REFUTE_STALE_CLAIM", "gossip_flap_healthy", 103, marks=pytest.mark.slow),
    ],
)
def test_what_is_left_of_a_defect_passes_without_it(defect: str, space: str, seed: int) -> None:
    """Every defect that an assertion catches, on a seed of each space that shows it: the shrunk file fails with it alone."""
    with session_options.using(Options(seed=0, swim_defects=(defect,))):
        found = property_named(space).space.scenario(seed)
    small = Shrinker(found, KINDS).run().scenario
    healthy = tuple(replace(peer, kind_config={**peer.kind_config, "defects": []}) for peer in small.peers)
    assert [verdict.outcome for verdict in simulate(small, KINDS).verdicts] == ["Fail"]
    assert [verdict.outcome for verdict in simulate(replace(small, peers=healthy), KINDS).verdicts] != ["Fail"]
    assert len(small.mutations) <= 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("space", "kinds"),
    [("partition_heal", [Partition, Heal]), ("restart_rejoin", [PeerKill, PeerResurrect])],
)
def test_a_missing_end_is_no_bug(monkeypatch: pytest.MonkeyPatch, space: str, kinds: list[type[Mutation]]) -> None:
    """A node that refutes without outbidding the claim never comes back; the fault that shows it keeps its end."""
    found = property_named(space).space.scenario(0)

    def refute(members: MemberList, claim: int) -> bool:
        members.self_incarnation = max(members.self_incarnation, claim)
        return True

    with monkeypatch.context() as planted:
        planted.setattr(MemberList, "refute", refute)
        small = Shrinker(found, KINDS).run().scenario
        assert "Fail" in [verdict.outcome for verdict in simulate(small, KINDS).verdicts]
    assert [type(mutation) for mutation in small.mutations] == kinds
    assert len(small.peers) == 2
    assert [verdict.outcome for verdict in simulate(small, KINDS).verdicts] == ["Pass"]


def test_a_thousand_peers_are_not_compared_pair_by_pair() -> None:
    """In one mesh of all, peers go as ever; another network would take every pair to judge."""
    peers = tuple(PeerDecl(id=f"p{n}", kind="echo", initial_state="ready", kind_config={}) for n in range(1_000))
    big = scenario(peers=peers, meshes=(MeshDecl(),), links=(), relays=())
    assert network(big, peers=peers[1:])
    assert not network(big, meshes=())
