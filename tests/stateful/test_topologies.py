"""Scenario spaces: everything drawn passes the loader, and shrinks to the smallest scenario there is."""

from functools import partial

import pytest
from hypothesis import find, given, settings
from hypothesis import strategies as st

from simharness import fault, faults, ints, links, meshes
from simharness.search import session_options
from simharness.search.options import Options
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.simulator.scenario.topology import Topology
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.strategies import peer_ids
from simharness.strategies import relayed, relays
from simharness.support.errors import InputError, ScenarioError
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import NoFlapWhileProbesOk
from simharness.systems.swim.strategies import swim_meshes
from tests.faults import PROPERTY_FAULTS
from tests.stateful.running import whole_scenarios
from tests.stateful.toy import StreamKind

SHAPES = {
    "full": meshes,
    "ring": partial(meshes, shape="ring"),
    "star": partial(meshes, shape="star"),
    "chain": partial(meshes, shape="chain"),
    "relayed": relayed,
}


@pytest.mark.parametrize("shape", SHAPES)
@settings(max_examples=15)
@given(data=st.data())
def test_a_base_passes_the_loader(shape, data):
    """Emitting and loading gives the same value back, for every shape and every number of peers."""
    base = data.draw(SHAPES[shape](peers=ints(1, 9), link=links(latency_ms=ints(0, 300), loss_ppm=ints(0, 1_000_000))))
    assert loads(emit(base), KINDS) == base


@pytest.mark.parametrize("peers", [17, 18, 25, 26])
def test_no_peer_has_the_letter_of_the_relay(peers):
    base = find(relayed(peers=peers), lambda _: True)
    assert loads(emit(base), KINDS) == base


@settings(max_examples=15)
@given(
    base=swim_meshes(
        peers=ints(1, 8), probe_timeout_ms=ints(50, 400, step=50), snapshot_every_ms=1_000, snapshots_until_ms=9_000
    )
)
def test_a_swim_base_passes_the_loader(base):
    """The kind's own validation has filled in its defaults, and validates them again unchanged."""
    assert loads(emit(base), KINDS) == base
    assert all(peer.kind_config["bugs"] == [] for peer in base.peers)
    assert base.snapshots[0].at_ns == 1_000 * NS_PER_MS


@pytest.mark.parametrize(
    ("shape", "linked"),
    [("full", 12), ("ring", 8), ("star", 6), ("chain", 6), ("relayed", 12)],
)
def test_the_number_of_routes_of_each_topology(shape, linked):
    """Four peers: how many ordered pairs have a route."""
    topology = Topology(find(SHAPES[shape](peers=4), lambda _: True))
    routes = [topology.route(a, b) for a in "abcd" for b in "abcd" if a != b]
    assert sum(route is not None for route in routes) == linked


def test_a_base_shrinks_to_few_peers_and_seed_0():
    """Whatever the space, its simplest scenario has the fewest peers, the smallest numbers and seed 0."""
    base = find(swim_meshes(peers=ints(3, 9), latency_ms=ints(10, 150), loss_ppm=ints(100, 9_000)), lambda _: True)
    assert [peer.id for peer in base.peers] == ["a", "b", "c"]
    assert (base.seed, base.default_link.latency_ns, base.default_link.loss_prob_ppm) == (0, 10 * NS_PER_MS, 100)


ALL = faults(*PROPERTY_FAULTS.values())


@settings(max_examples=40)
@given(
    whole=whole_scenarios(
        st.one_of(
            swim_meshes(peers=ints(2, 4)),
            relayed(peers=ints(2, 4)),
            meshes(kind="stage", initial_state="cold", config={"name": "s", "address": "x:1"}),
        ),
        faults=ALL,
        max_duration_ms=3_000,
        assertions=(NoFlapWhileProbesOk.each_peer(kind="swim"),),
    )
)
@pytest.mark.slow
def test_a_whole_scenario_passes_the_loader(whole):
    """Random faults of every kind, snapshots and assertions: what is drawn is what a file could say (§8.2)."""
    assert loads(emit(whole), KINDS) == whole
    times = [mutation.at_ns for mutation in whole.mutations]
    assert times == sorted(times)


@pytest.mark.slow
def test_a_whole_scenario_shrinks_to_one_fault():
    """Asked for a kill, the simplest timeline is that kill of the first peer."""
    allowed = faults(fault.Partition, fault.Heal, fault.PeerKill, events=None)
    space = whole_scenarios(meshes(peers=ints(3, 6)), faults=allowed, max_duration_ms=1_000, max_steps=6)
    least = find(space, lambda drawn: any(isinstance(mutation, PeerKill) for mutation in drawn.mutations))
    assert [(type(fault), fault.peer) for fault in least.mutations] == [(PeerKill, "a")]
    assert len(least.peers) == 3


def test_a_foreign_kind_may_be_handed_over():
    """A kind object is enough: it is registered, and its scenarios load."""
    base = find(meshes(kind=StreamKind(), peers=2), lambda _: True)
    assert base.peers[0].kind == "stream"
    assert loads(emit(base), KINDS) == base


def test_a_refused_config_names_its_rule():
    """A bad configuration, an unknown kind, an unknown profile: structured errors that name the rule."""
    with pytest.raises(InputError, match=r"unknown host kind 'ecko'; choose from .*echo, "):
        find(meshes(kind="ecko"), lambda _: True)
    with pytest.raises(ScenarioError, match=r"peers\[0\].kind_config.size: unknown field"):
        find(meshes(kind="echo", config={"size": 1}), lambda _: True)
    with pytest.raises(ScenarioError, match="profile: unknown value; known: current, deployed"):
        find(swim_meshes(profile="future"), lambda _: True)


def test_the_session_switches_swim_on():
    """The session's profile and bugs reach every SWIM peer of a space, beside the space's own."""
    options = Options(overrides=Overrides.parse(("ACK_DISPATCHED_AS_PING",), ["swim.profile=deployed"]))
    with session_options.using(options):
        base = find(swim_meshes(bugs=("UNORDERED_MEMBERS",)), lambda _: True)
    table = base.peers[0].kind_config
    assert table["profile"] == "deployed"
    for bug in ("ACK_DISPATCHED_AS_PING", "UNORDERED_MEMBERS", "REFUTE_STALE_CLAIM"):
        assert bug in table["bugs"]
    assert find(swim_meshes(), lambda _: True).peers[0].kind_config["bugs"] == []


def test_relay_policies_are_numbers_or_spaces():
    """A relay's policy may be fixed or drawn."""
    space = relayed(peers=2, via=relays(egress_bps=ints(100, 1_000), queue_bytes=512, cold_start_ms=3))
    relay = find(space, lambda _: True).relays[0]
    assert (relay.egress_capacity_bps_per_link, relay.queue_depth_bytes) == (100, 512)
    assert relay.cold_start_penalty_ns == 3 * NS_PER_MS


def test_ids_sort_as_they_count():
    """Ids are letters while they last, then numbers of one width: sorted order is declared order."""
    for count in (1, 25, 26, 1_000, 10_000):
        ids = peer_ids(count)
        assert len(ids) == count
        assert list(ids) == sorted(ids)
