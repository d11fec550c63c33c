"""A run driven step by step, and the file it amounts to."""

import pytest
from hypothesis import find, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from simharness import faults, meshes
from simharness.search.example.simulation import Simulation
from simharness.simulator.bundle.diff import first_divergence
from simharness.simulator.bundle.digest import event_lines
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.plugins import registry
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario.faults.network import Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.seeded_examples import SeededExamples, property_named
from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.systems.swim.assertions import AllAliveAt, ConvergenceAfter, NoFlapWhileProbesOk, PeerDetectedDeadWithin
from simharness.systems.swim.strategies import swim_meshes
from tests.faults import PROPERTY_FAULTS
from tests.stateful.running import whole_scenarios
from tests.stateful.stream_oracle import disagreements, stream

MS = NS_PER_MS


def base(space=None):
    return find(swim_meshes(peers=3) if space is None else space, lambda _: True)


def again(played):
    """Run the file of a run."""
    return simulate(loads(emit(played.scenario), KINDS), KINDS)


@settings(max_examples=25)
@given(
    whole=whole_scenarios(
        meshes(peers=4, snapshot_every_ms=300),
        faults=faults(*PROPERTY_FAULTS.values(), events=None),
        max_duration_ms=2_000,
    ),
    pauses=st.lists(st.sampled_from((1, 50, 333, 1_000)), max_size=4),
)
@pytest.mark.slow
def test_driving_gives_what_the_file_gives(whole, pauses):
    """The step-by-step law: whenever time stops in between, the records are those of the declared scenario."""
    import msgspec

    start = msgspec.structs.replace(whole, mutations=())
    run = Simulation(start, KINDS, ())
    waiting = list(whole.mutations)
    stops = sorted({mutation.at_ns for mutation in waiting} | {sum(pauses[:n]) * MS for n in range(len(pauses))})
    for stop in stops:
        if stop > whole.duration_ns:
            break
        run.advance(max(stop, run.now_ns))
        while waiting and waiting[0].at_ns == stop:
            run.inject(waiting.pop(0))
    run.advance(whole.duration_ns)
    played = run.finish("driven")
    assert again(played).digest == played.digest
    assert played.scenario.mutations == whole.mutations


def test_the_file_lasts_as_long_as_the_run():
    """`duration_ns` is the time reached, at least one tick; open windows end with the run."""
    run = Simulation(base(), KINDS, (NoFlapWhileProbesOk.each_peer(from_ms=100),))
    fresh = run.scenario("x")
    assert (fresh.duration_ns, fresh.assertions[0].window_start_ns) == (50 * MS, 50 * MS)
    run.advance(1_234 * MS)
    scenario = run.scenario("x")
    assert scenario.duration_ns == 1_234 * MS
    assert [(item.peer, item.window_start_ns, item.window_end_ns) for item in scenario.assertions] == [
        (peer, 100 * MS, 1_234 * MS) for peer in "abc"
    ]
    assert loads(emit(scenario), KINDS) == scenario


def test_a_deadline_beyond_the_end_extends_the_run():
    """The file reaches the latest deadline, so that the loader takes it; the run goes on to there."""
    run = Simulation(
        base(), KINDS, (PeerDetectedDeadWithin.each_kill(within_ms=9_000), AllAliveAt(at_ns=1, peers=("a", "b")))
    )
    run.advance(1_000 * MS)
    run.inject(PeerKill(at_ns=1_000 * MS, peer="c"))
    run.advance(2_000 * MS)
    played = run.finish("x")
    assert played.scenario.duration_ns == played.termination.at_ns == 10_000 * MS
    assert loads(emit(played.scenario), KINDS) == played.scenario
    assert played.scenario.assertions[0].after_ns == 1_000 * MS


def test_snapshots_after_the_end_are_left_out():
    """Declared snapshots beyond the end never happen, and the file does not ask for them."""
    run = Simulation(base(swim_meshes(snapshot_every_ms=400)), KINDS, ())
    run.advance(900 * MS)
    run.snapshot(900 * MS)
    played = run.finish("x")
    assert [snapshot.at_ns // MS for snapshot in played.scenario.snapshots] == [400, 800, 900]
    assert again(played).digest == played.digest


def test_the_quiet_phase():
    """Faults end, timed ones are waited for, snapshots come every second, and templates learn when it began."""
    run = Simulation(base(), KINDS, (ConvergenceAfter.in_quiet_phase(within_ms=20_000),))
    assert run.scenario("x").assertions == ()
    run.advance(NS_PER_S)
    run.inject(Partition(at_ns=NS_PER_S, peers_a=("a",), peers_b=("b", "c")))
    run.advance(6 * NS_PER_S)
    run.heal_all(20 * NS_PER_S)
    played = run.finish("x")
    assert [kind_of(mutation) for mutation in played.scenario.mutations] == ["partition", "heal"]
    expected = ConvergenceAfter(after_ns=6 * NS_PER_S, within_ns=20 * NS_PER_S, peers=("a", "b", "c"))
    assert played.scenario.assertions == (expected,)
    assert len(played.scenario.snapshots) == 20
    assert [verdict.outcome for verdict in played.verdicts] == ["Pass"]
    assert again(played).digest == played.digest


def test_the_faults_of_a_base_come_in_order_with_injected_ones():
    """The file has all faults by time, and gives the same records."""
    base = find(meshes(), lambda _: True)
    kill, back = PeerKill(at_ns=100 * MS, peer="a"), PeerResurrect(at_ns=500 * MS, peer="a")
    run = Simulation(replace(base, mutations=(back, kill)), KINDS, ())
    run.advance(300 * MS)
    assert not run.fault_state.is_up("a")
    run.inject(other := PeerKill(at_ns=300 * MS, peer="b"))
    run.advance(600 * MS)
    finished = run.finish("scripted")
    assert finished.scenario.mutations == (kill, other, back)
    assert again(finished).digest == finished.digest


def test_a_disagreement_is_seen():
    """Post-run and streaming verdicts are compared by outcome, and by time and record of the evidence."""
    run = Simulation(base(meshes(peers=2)), KINDS, (EventCount(event_kind="EchoReceived", max=3),))
    run.advance(NS_PER_S)
    played = run.finish("x")
    late, early = played.verdicts, stream(played.scenario, played.records, played.termination)
    assert late[0].outcome == "Fail"
    assert disagreements(played.ordered, late, early) == []
    first = next(record for record in played.records if record.event["kind"] == "EchoReceived")
    without = [record for record in played.records if record is not first]
    shorter = stream(played.scenario, without, played.termination)
    assert disagreements(played.ordered, late, shorter) == [(late[0], shorter[0])]


@pytest.mark.slow
@pytest.mark.parametrize("name", registry.names("properties"))
@pytest.mark.nightly
def test_stream_and_bundle_agree_on_the_examples_of_the_library(name):
    """The machine stops at a Fail of the stream, and reports that of the bundle."""
    drawn = SeededExamples(name, property_named(name)).example(1).scenario
    built_in = tuple(assertion for assertion in drawn.assertions if not isinstance(assertion, NamedCheck))
    run = simulate(replace(drawn, assertions=built_in), KINDS)
    assert disagreements(run.ordered, run.verdicts, stream(run.scenario, run.records, run.termination)) == []


def test_the_first_difference_is_shown():
    """Two runs that differ are shown at the first line that does, or where one of them ends."""
    run = Simulation(base(meshes(peers=2)), KINDS, ())
    run.advance(NS_PER_S)
    records = run.finish("x").records
    assert first_divergence(event_lines(records), event_lines(records)) is None
    shown = str(first_divergence(event_lines(records), event_lines(records[:-1])))
    assert shown is not None
    assert f"events.ndjson:{len(records) - 1}" in shown
    assert "second run: (no such line)" in shown
