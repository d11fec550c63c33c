"""Faults of a property that wait for an event: they are found, written and replayed like every other one."""

from unittest.mock import Mock

import pytest

import simharness as sim
from simharness import SimulationMachine, after_events, fault, faults, ints, meshes
from simharness.search.nemesis.fault_timing import FaultTiming
from simharness.search.options import FIX
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.plugins.fault_classes import CORE_FAULTS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful import fault_policy
from simharness.stateful.seeded_examples import SeededExamples
from tests.stateful.running import explore
from tests.stateful.toy import StreamKind


class OnlyAimed(SimulationMachine):
    """What is lost after a message was received leaves a gap."""

    scenarios = meshes(StreamKind(), peers=3)
    faults = faults(fault.LossBurst, after_events("Got"))
    assertions = (EventCount(event_kind="Gap", max=0),)
    max_duration_ms = 3_000
    max_steps = 10
    max_examples = 60


class AfterAnything(OnlyAimed):
    """The same without a name: the events are those that the run has seen."""

    faults = faults(fault.LossBurst, after_events())


class OneKindDelayed(OnlyAimed):
    """Messages of one kind are late after an event, so that others overtake them."""

    faults = faults(fault.MessageDelay, after_events("Got"), duration_ms=ints(100, 1_000))


@pytest.mark.parametrize("machine", [OnlyAimed, AfterAnything, OneKindDelayed])
def test_an_aimed_fault_is_found_and_replayed(machine, monkeypatch):
    """With only the faults that follow events, the file names the event and gives the same events again."""
    monkeypatch.setattr(fault_policy.FaultPolicy, "has_drawn_times", lambda _: False)
    monkeypatch.setattr(fault_policy, "draw_plan", lambda *_: fault_policy._EMPTY_PLAN)
    _, error = explore(machine, profile=FIX)
    assert error is not None
    failure = error.failure
    assert failure.kind == "event_count"
    assert failure.scenario.triggered
    assert "[mutations.after]" in failure.toml() or "after = " in failure.toml()
    played = simulate(loads(failure.toml(), KINDS), KINDS)
    assert played.digest == failure.digest
    assert [verdict.outcome for verdict in played.verdicts] == ["Fail"]


class Boss(sim.Node):
    def on_tick(self):
        self.record("Beat")


class Idle(sim.Node):
    pass


BOSS = sim.JsonKind("tests.stateful.test_after_events:BOSS", Boss)
IDLE = sim.JsonKind("tests.stateful.test_after_events:IDLE", Idle)


@pytest.mark.slow
def test_the_file_of_a_quiet_phase_keeps_the_faults_of_its_run():
    """A fault for `@same_kind` hits nothing at the only peer of its kind, but would last long at another peer."""

    class Quiet(SimulationMachine):
        scenarios = meshes({BOSS: 1, IDLE: 2})
        faults = sim.faults(sim.fault.LossBurst, sim.fault.Restart, sim.fault.Partition, sim.fault.Heal)
        max_duration_ms, quiet_ms = 2_000, 500

    examples = SeededExamples("quiet", Quiet)
    runs = [examples.example(seed).ran.run for seed in range(60)]
    assert [run.digest for run in runs] == [sim.simulate(run.scenario).digest for run in runs]


@pytest.mark.parametrize(
    ("event", "is_named", "is_limited"),
    [
        ("Started", False, True),
        ("Started", True, False),
        ("Elected", False, False),
    ],
)
def test_few_restarts_follow_the_events_of_a_start(event, is_named, is_limited, monkeypatch):
    """Each of the two aimed faults of an example restarts a server twice at most, unless the user names the event."""
    monkeypatch.setattr(FaultTiming, "restart_events", ("Started",))

    class Server(sim.Node):
        def on_start(self):
            for _ in range(12):
                self.record(event)

    class Restarts(SimulationMachine):
        scenarios = meshes(sim.JsonKind(f"records_{event.lower()}", Server), peers=1)
        faults = sim.faults(sim.fault.Restart, after_events(*[event] * is_named))
        max_duration_ms = 4_000

    examples = SeededExamples("restarts", Restarts)
    restarts = [examples.example(seed).scenario.triggered for seed in range(10)]
    assert {restart.after.event for example in restarts for restart in example} == {event}
    assert (max(map(len, restarts)) <= 4) == is_limited


MANY_EVENTS = tuple("ABCDEFGHI")


class Announcer(sim.Node):
    def on_start(self):
        for event in MANY_EVENTS:
            self.record(event)


@pytest.mark.slow
@pytest.mark.parametrize("named", [MANY_EVENTS[:7], MANY_EVENTS[:8], MANY_EVENTS, ()], ids=len)
def test_each_of_many_events_can_trigger_a_fault(named):
    """There are only seven ranks, which must not limit the number of events."""

    class Pauses(SimulationMachine):
        scenarios = meshes(sim.JsonKind("announcer", Announcer), peers=1)
        faults = sim.faults(fault.PeerPause, after_events(*named))
        max_duration_ms = 2_000
        max_steps = 8

    examples = SeededExamples("pauses", Pauses)
    triggers = {entry.after.event for seed in range(150) for entry in examples.example(seed).scenario.triggered}
    assert triggers == set(named or MANY_EVENTS)


NEVER_DRAWN_AFTER_EVENTS = (
    # Repairs come with the fault that they end.
    fault.Heal,
    fault.PeerResurrect,
    fault.RelayBoot,
    # These name a relay, but the placeholders of a triggered fault stand for peers.
    fault.RelayKill,
    fault.RelayCapacityChange,
    fault.RelayPeerConnDown,
    # Properties inject these only at drawn times. Adding one changes the examples of existing seeds.
    fault.RelayBuffer,
    fault.DuplicateBurst,
    fault.WorkerExit,
    fault.ProcessSignal,
)


def test_every_fault_can_follow_an_event_or_is_a_listed_exception():
    permissive_state = Mock(all_accept=lambda kind: True, message_kinds={"ping": 1})
    never_drawn = {cls for cls in CORE_FAULTS.values() if not cls.can_follow_event(permissive_state)}
    assert never_drawn == set(NEVER_DRAWN_AFTER_EVENTS), (
        "give a new fault `follows_events`, or add it to the exceptions above"
    )
