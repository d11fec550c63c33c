"""Faults: every kind has a rule, each draw means something, and removing one fault leaves the others as they are."""

import re

import msgspec
import pytest
from hypothesis import find, given, settings
from hypothesis import seed as with_seed
from hypothesis import strategies as st
from hypothesis.stateful import RULE_MARKER

from simharness import SimulationMachine, faults, meshes
from simharness.search.faults.allowed import Faults
from simharness.search.faults.state import FaultState
from simharness.search.faults.strategies import faults_of_kind
from simharness.simulator.engine.records import MutationRecord
from simharness.simulator.plugins.fault_classes import ENDS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import kinds_of, simulate
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.faults.network import Heal, LossBurst, Partition
from simharness.simulator.scenario.faults.peers import ClockDrift, PeerKill, PeerPause, PeerResurrect, Restart
from simharness.simulator.scenario.faults.relays import RelayBoot, RelayCapacityChange, RelayKill
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.seeded_examples import SeededExamples
from simharness.strategies import relayed
from simharness.support.errors import InputError
from tests.documents import ROOT
from tests.faults import FAULTS, MUTATION_TYPES, PROPERTY_FAULTS
from tests.optional_packages import needs_packages
from tests.stateful.running import whole_scenarios
from tests.stateful.toy import StoringKind, StreamKind

EVERY = faults(*PROPERTY_FAULTS.values())


def fault_state(space=None):
    base = find(relayed(peers=4) if space is None else space, lambda _: True)
    return FaultState(base, kinds_of(base, KINDS))


def stages():
    return meshes(kind="stage", peers=3, initial_state="cold", config={"name": "s", "address": "x:1"})


def _rules_of(machine):
    return [name for name in dir(machine) if hasattr(getattr(machine, name), RULE_MARKER)]


def test_every_mutation_kind_has_a_rule():
    """A kind that the contract gains needs a rule, a maker and a name of its own."""
    machine = type("Everything", (SimulationMachine,), {"faults": EVERY})
    rules = _rules_of(machine)
    assert sorted(rules) == sorted((*PROPERTY_FAULTS, "advance", "after_event", "snapshot", "idle"))
    assert tuple(of.__struct_config__.tag for of in MUTATION_TYPES) == (*FAULTS, "command")


def test_a_machine_has_only_the_rules_of_its_faults():
    """Other kinds cost nothing; a subclass with other faults gets its own rules back."""
    calm = type("Calm", (SimulationMachine,), {})
    cut = type("Cut", (calm,), {"faults": faults(Partition)})
    names = {machine: _rules_of(machine) for machine in (calm, cut)}
    assert sorted(names[calm]) == ["advance", "idle", "snapshot"]
    assert sorted(names[cut]) == ["advance", "after_event", "idle", "partition", "snapshot"]


def test_an_unknown_fault_names_the_choices():
    """Bad input: one error, with every kind in it."""
    with pytest.raises(InputError, match=r"'heal' is not a fault class; .* `sim.fault`: Partition, Heal, LatencySpike"):
        faults(Partition, "heal")


@pytest.mark.parametrize(
    ("kinds", "options", "rule"),
    [
        ((GiveCommand,), {}, "cannot inject GiveCommand"),
        ((Heal(at_ns=0),), {}, "is not a fault class"),
        (([Heal],), {}, "give each kind as an argument"),
        ((), {"stall_ms": 0.5}, "0.5 is neither a whole number nor a strategy"),
        ((), {"stal_ms": st.just(1)}, "unknown option; the ranges are duration_ms"),
        ((), {"stall_ms": st.just(0.5)}, "its strategy draws 0.5"),
    ],
)
def test_bad_arguments_of_faults_are_refused(kinds, options, rule):
    """Each gets one error. That of a strategy comes when it draws."""
    with pytest.raises(InputError, match=rule):
        find(faults(*kinds, **options).stall_ms, bool)


def test_a_plain_number_is_the_only_value():
    assert find(faults(stall_ms=100).stall_ms, bool) == 100


@pytest.mark.slow
@pytest.mark.nightly
def test_subsets_shrink_to_one_and_reach_each():
    """Faults testing: every kind may be drawn, alone or with most of the others. One that only ends faults comes with a fault."""
    some = EVERY.subsets().filter(lambda on: len(on) < len(PROPERTY_FAULTS))
    for kind in PROPERTY_FAULTS:
        fewest = 1 + (kind in ENDS)
        assert kind in find(some, lambda on, kind=kind, fewest=fewest: kind in on and len(on) == fewest)
    most = len(PROPERTY_FAULTS) * 2 // 3
    assert len(find(some, lambda on: len(on) >= most)) == most


@pytest.mark.slow
@settings(max_examples=150)
@given(data=st.data())
def test_each_allowed_fault_can_be_drawn_and_changes_something(data):
    """From any situation that faults lead to, an allowed kind gives a mutation of that kind that changes something."""
    base = data.draw(st.one_of(relayed(peers=4), meshes(peers=3), stages(), meshes(peers=1)))
    now = FaultState(base, kinds_of(base, KINDS))
    for at_ns in range(data.draw(st.integers(0, 8))):
        allowed = [kind for kind in PROPERTY_FAULTS if PROPERTY_FAULTS[kind].is_possible(now)]
        if not allowed:
            break
        mutation = data.draw(faults_of_kind(data.draw(st.sampled_from(allowed)), EVERY, now, at_ns))
        assert mutation.at_ns == at_ns
        match mutation:
            case PeerKill(peer=peer):
                assert now.is_up(peer)
            case PeerResurrect(peer=peer):
                assert not now.is_up(peer)
            case RelayKill(relay=relay):
                assert now.relay_is_up(relay)
            case RelayBoot(relay=relay):
                assert not now.relay_is_up(relay)
            case Heal():
                assert now.is_cut
            case Partition(peers_a=one, peers_b=other):
                assert one
                assert other
                assert not set(one) & set(other)
        now.follow(mutation)


@pytest.mark.parametrize(
    ("space", "never"),
    [
        (meshes(peers=3), ("worker_exit", "relay_kill", "relay_boot", "relay_capacity_change", "relay_peer_conn_down")),
        (meshes(peers=1), ("partition", "latency_spike", "duplicate_burst", "relay_buffer", "peer_kill", "peer_slow")),
        (stages(), ("relay_kill", "peer_resurrect", "heal")),
    ],
)
def test_no_kind_without_a_target(space, never):
    """Relays' mutations need a relay, links' a link, and a worker exit a kind that accepts it (§6A.3)."""
    now = fault_state(space)
    assert [kind for kind in never if FAULTS[kind].is_possible(now)] == []
    assert FAULTS["worker_exit"].is_possible(fault_state(stages()))


@pytest.mark.slow
@pytest.mark.parametrize(("peers", "chosen"), [(["b"], {"b"}), ([StoringKind()], {"d", "e"})])
def test_faults_hit_only_chosen_peers(peers, chosen):
    """They are named by id or by kind. A fault on links has one of them at an end. The same holds for faults after events."""
    allowed = faults(Restart, PeerPause, Partition, LossBurst, peers=peers)
    machine = type("Chosen", (SimulationMachine,), {"faults": allowed, "max_duration_ms": 1_000})
    machine.scenarios = meshes({StreamKind(): 3, StoringKind(): 2})
    examples = SeededExamples("chosen", machine)
    runs = [simulate(examples.example(seed).scenario, KINDS) for seed in range(12)]
    mutations = [record.mutation for run in runs for record in run.records if isinstance(record, MutationRecord)]
    for mutation in mutations:
        match mutation:
            case Restart(peers=hit) | Partition(peers_a=hit):
                assert chosen >= set(hit)
            case PeerPause(peer=hit):
                assert hit in chosen
            case LossBurst(links=links):
                assert all(chosen & {link.source, link.target} for link in links)
    assert {Restart, Partition, PeerPause, LossBurst} <= set(map(type, mutations))
    assert any(run.scenario.triggered for run in runs)


def test_no_chosen_peer():
    """A scenario without any of the peers is an error that names the choices."""
    base = find(meshes(peers=2), lambda _: True)
    with pytest.raises(InputError, match="has no peer x or y; choose from a, b, echo"):
        FaultState(base, kinds_of(base, KINDS), ("x", "y"))


def test_the_quiet_phase_ends_what_would_last():
    """Partitions heal, relays come back with their declared policy, and every peer is there again."""
    now = fault_state()
    for mutation in (
        Partition(at_ns=0, peers_a=("a",), peers_b=("b",)),
        PeerKill(at_ns=1, peer="c"),
        RelayCapacityChange(at_ns=2, relay="R", queue_depth_bytes=1),
        RelayKill(at_ns=3, relay="R"),
        ClockDrift(at_ns=4, peer="d", drift_ppm=100),
    ):
        now.follow(mutation)
    undone = now.ends_of_all(9)
    assert [kind_of(mutation) for mutation in undone] == [
        "heal",
        "peer_resurrect",
        "relay_capacity_change",
        "relay_boot",
        "clock_drift",
        "clock_offset",
    ]
    assert undone[2].queue_depth_bytes == 65_536
    for mutation in undone:
        now.follow(mutation)
    assert not now.is_cut
    assert now.relay_is_up("R")
    assert all(map(now.is_up, "abcd"))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["partition", "loss_burst", "duplicate_burst", "relay_peer_conn_down", "peer_kill"])
def test_earlier_faults_do_not_change_later_draws(kind):
    """One choice sequence aims at the same peers whether or not a fault on somebody else came before."""
    faults = (PeerKill(at_ns=1, peer="a"), Partition(at_ns=1, peers_a=("a",), peers_b=("b",)))
    compared = 0
    for number in range(12):
        plain = _drawn(kind, (), number)
        if getattr(plain, "peer", None) != "a":
            compared += 1
            assert _drawn(kind, faults, number) == plain
    assert compared > 6


def _drawn(kind, after, number):
    """Return the fault that one seed gives in the situation after some others."""
    now = fault_state()
    for mutation in after:
        now.follow(mutation)
    found = []

    @settings(max_examples=2, database=None)
    @with_seed(number)
    @given(faults_of_kind(kind, EVERY, now, 5))
    def take(mutation):
        found.append(mutation)

    take()
    return found[-1]


@pytest.mark.parametrize("kind", PROPERTY_FAULTS)
def test_what_is_drawn_has_the_types_of_the_contract(kind):
    """A fault that is written to a file loads again: a flag is no number."""
    base = find(relayed(peers=4), lambda _: True)
    now = FaultState(base, kinds_of(base, KINDS))
    if kind in ("peer_resurrect", "relay_boot"):
        now.in_force = (PeerKill(at_ns=0, peer="a"), RelayKill(at_ns=0, relay="R"))
    if FAULTS[kind].is_possible(now):
        fault = find(faults_of_kind(kind, EVERY, now, 5), lambda _: True)
        assert msgspec.convert(msgspec.to_builtins(fault), type(fault), strict=True) == fault


@pytest.mark.slow
@given(whole_scenarios(meshes(peers=3), faults=faults(PeerKill, PeerResurrect), max_duration_ms=2_000))
def test_a_drawn_restart_can_be_written_and_read(whole):
    """`preserve_state` is a boolean in the file."""
    assert loads(emit(whole), KINDS).mutations == whole.mutations


def _by_first_draw(strategy):
    """Return what a strategy gives for each value of its first draw."""
    values = []
    collect = settings(database=None)(given(strategy)(lambda value: values.append(value)))  # noqa: PLW0108  # `given` needs a signature
    for index in range(100):
        collect.hypothesis.fuzz_one_input(bytes([index]) + bytes(20))
    return values


@pytest.mark.slow
def test_the_documented_ranges():
    """docs/reference/faults.md has the smallest and the largest value of each number that is drawn."""
    text = (
        ROOT.joinpath("docs/reference/faults.md")
        .read_text(encoding="utf-8")
        .partition("| argument of `faults` |")[2]
        .partition("\n\n")[0]
    )
    rows = re.findall(r"^\| `(\w+)` \| (\S+) \| (\S+) \| ", text, re.MULTILINE)
    drawn = {}
    not_drawn = {"kinds", "peers", "is_default", "events", "leader", "is_limited", "from_ms"}
    for name in set(Faults.__struct_fields__) - not_drawn:
        values = _by_first_draw(getattr(faults(), name))  # the ends of a range are favoured, so they take one draw
        drawn[name] = (f"{min(values):,}", f"{max(values):,}") if type(values[0]) is int else ("false", "true")
    assert {name: (low, high) for name, low, high in rows} == drawn


@needs_packages("processes")
def test_the_documented_default_faults():
    """docs/reference/faults.md lists the kinds of `faults()`."""
    text = ROOT.joinpath("docs/reference/faults.md").read_text(encoding="utf-8")
    table = text.partition("| where | default faults |")[2].partition("\n\n")[0]
    assert sorted(re.findall(r"`(\w+)`", table)) == sorted(FAULTS[kind].__name__ for kind in faults().kinds)
