"""The nemesis in a property: how plans are drawn, whom their steps hit, and when."""

from itertools import pairwise
from unittest import mock

import pytest
from hypothesis import find

import simharness as sim
from simharness.search.draws._hypothesis import seeded_draws
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import durations_up_to
from simharness.search.faults.effects import Effects
from simharness.search.nemesis.fault_timing import FaultTiming
from simharness.search.nemesis.nemesis import Nemesis
from simharness.search.nemesis.plans import Cue, Incident, Plan, Role, Step, Window, draw_plan
from simharness.search.nemesis.targets import Situation, peers_in_role
from simharness.simulator.plugins.fault_classes import ENDS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerPause, Restart
from simharness.stateful import fault_policy
from simharness.stateful.nemesis_subject import PropertySubject
from simharness.stateful.seeded_examples import SeededExamples
from simharness.stateful.time_stepper import TimeStepper
from simharness.support.errors import ArgumentError
from tests.faults import PROPERTY_FAULTS
from tests.stateful.test_few_peers import Sender

MS = sim.NS_PER_MS


class Server(sim.Node):
    """Records nothing. The peer c sends heartbeats, and b takes over at 2 s. Now and then, b asks all servers a question."""

    def on_start(self):
        self.every(10 * MS, self.beat)
        if self.id == "b":
            self.every(300 * MS, self.broadcast, "ask")

    def beat(self):
        if self.id == ("c" if self.now_ns < 2_000 * MS else "b"):
            self.broadcast("beat")

    def on_ask(self, sender):
        self.send(sender, "vote")

    def on_beat(self, sender):
        pass

    on_vote = on_beat


class Caller(Sender):
    """Records operations, as a client does."""

    def tick(self, now_ns):
        """Begin an operation."""
        return [sim.host.RecordEvent({"kind": "Operation", "id": now_ns, "type": "invoke", "call": "read", "key": "x"})]


SERVER = sim.JsonKind("tests.stateful.test_nemesis:SERVER", Server)
CLIENT = sim.JsonKind("tests.stateful.test_nemesis:CLIENT", Caller)


class WithPlans(sim.SimulationMachine):
    """The servers are a, b and c, and the clients d and e."""

    scenarios = sim.meshes({SERVER: 3, CLIENT: 2}, link=sim.links(reorder_ppm=0))
    faults = sim.faults(sim.fault.Partition, sim.fault.Heal, sim.fault.Restart, sim.fault.PeerPause, peers=[SERVER])
    max_duration_ms = 1_000


BASE = find(WithPlans.scenarios, lambda _: True)


def step(fault_class, role, *, delay_ms=0, duration_ms=400, seed=0):
    return Step(fault_class.kind, role, delay_ms, duration_ms, seed)


def incident(cue, *steps, gap_percent=1_000):
    return Incident(gap_percent, cue, 0, steps)


def start(allowed=WithPlans.faults):
    run = Simulation(BASE, KINDS, (), Effects(), exposed=allowed.peers)
    times = {"start_ns": 0, "work_ns": 3_000 * MS, "last_ns": 3_000 * MS}
    return run, Window(allowed, allowed.kinds, run.fault_state, **times, max_steps=128, has_listed_faults=False)


def run_plan(*incidents, start_ms=500, name_leader=None, accepts=lambda _fault: True, **options):
    run, window = start(**options)

    def offer_to_rule(fault):
        if accepts(fault):
            run.inject(fault)
        return accepts(fault)

    stepper = TimeStepper(run, offer_to_rule)
    subject = PropertySubject(stepper, window, FaultTiming(BASE), name_leader)
    stepper.nemesis = Nemesis(run, subject, lambda _: Plan((), start_ms, incidents))
    stepper.advance(3_500 * MS)
    return run


def test_a_declined_proposal_gets_no_repair():
    plan = incident(Cue.TIME, step(Partition, Role.LEADER), step(PeerPause, Role.LEADER))
    run = run_plan(plan, accepts=lambda fault: not isinstance(fault, Partition))
    assert [type(fault) for fault in run.mutations] == [PeerPause]


@pytest.mark.parametrize("kill_ms", [0, 300])
def test_no_repair_of_an_earlier_fault_ends_that_of_a_user(kill_ms):
    run, _ = start()
    stepper = TimeStepper(run, lambda fault: not fault.at_ns and run.inject(fault) is None)
    for at_ms in (0, 400):  # the second is declined
        stepper.propose(PeerKill(at_ns=at_ms * MS, peer="a"))
        stepper.propose(sim.fault.PeerResurrect(at_ns=(at_ms + 100) * MS, peer="a"))
    stepper.inject(PeerKill(at_ns=0, peer="b"), lasts_ms=100, by_step=False)
    stepper.advance(kill_ms * MS)
    for peer in "ab":
        if not kill_ms:
            stepper.inject(sim.fault.PeerResurrect(at_ns=0, peer=peer), by_step=False)
        stepper.inject(PeerKill(at_ns=kill_ms * MS, peer=peer), by_step=True)
    stepper.advance(1_000 * MS)
    assert sorted(fault.peer for fault in run.fault_state.in_force) == ["a", "b"]


def test_an_accepted_proposal_gets_all_its_repairs():
    allowed = sim.faults(sim.fault.ClockOffset, sim.fault.ClockDrift, peers=[SERVER])
    _, *repairs = run_plan(incident(Cue.TIME, step(sim.fault.ClockOffset, Role.LEADER)), allowed=allowed).mutations
    assert [(repair.kind, repair.is_end(BASE)) for repair in repairs] == [("clock_drift", True), ("clock_offset", True)]


def test_overlapping_steps_hit_the_guessed_leader_and_spare_the_clients():
    isolation = step(Partition, Role.LEADER, seed=2)  # some seeds cut only one link
    run = run_plan(incident(Cue.TIME, isolation, step(PeerPause, Role.PREVIOUS, delay_ms=30)))
    cut, pause, heal = run.mutations
    assert cut == Partition(at_ns=500 * MS, peers_a=("c",), peers_b=("a", "b"))
    assert (pause.at_ns, pause.peer, pause.duration_ns) == (530 * MS, "c", 400 * MS)
    assert heal == Heal(at_ns=900 * MS)
    assert [(change.peer, change.is_guess) for change in run.effects.leaders] == [("c", True), ("b", True)]


def test_a_function_replaces_the_guess():
    run = run_plan(incident(Cue.TIME, step(PeerPause, Role.LEADER)), name_leader=lambda: "a")
    assert [fault.peer for fault in run.mutations] == ["a"]
    assert [(change.peer, change.is_guess) for change in run.effects.leaders] == [("a", False)]


def test_an_incident_follows_a_rare_message():
    """The question at 600 ms is rare, unlike the heartbeats before it."""
    run = run_plan(incident(Cue.MESSAGE, step(Restart, Role.RECEIVER), step(PeerPause, Role.ACTOR)))
    restart, pause = run.mutations
    assert restart.peers in {("a",), ("c",)}
    assert (pause.peer, pause.at_ns) == ("b", restart.at_ns)
    assert 600 * MS < restart.at_ns < 620 * MS


@pytest.mark.parametrize(
    ("cue", "first", "victim", "from_ms"),
    [
        (Cue.LEADER_CHANGE, step(PeerPause, Role.FOLLOWER, duration_ms=10), "b", 2_000),
        (Cue.RESTART, step(Restart, Role.LEADER, duration_ms=50), "c", 1_950),
    ],
)
def test_an_incident_follows_the_effect_of_the_previous_one(cue, first, victim, from_ms):
    second = incident(cue, step(PeerPause, Role.ACTOR))
    fault = run_plan(incident(Cue.TIME, first), second, start_ms=1_900).mutations[1]
    assert fault.peer == victim
    assert from_ms * MS < fault.at_ns < (from_ms + 100) * MS


def test_a_cut_replaces_an_earlier_one_and_ends_with_its_heal():
    """That heal would end it anyway."""
    first = incident(Cue.TIME, step(Partition, Role.LEADER))
    second = incident(Cue.TIME, step(Partition, Role.FOLLOWER), gap_percent=50)
    mutations = run_plan(first, second).mutations
    assert [(type(item), item.at_ns // MS) for item in mutations] == [
        (Partition, 500),
        (Heal, 700),
        (Partition, 700),
        (Heal, 900),
    ]


def test_a_fault_is_not_repeated_while_it_lasts():
    pauses = run_plan(incident(Cue.TIME, step(PeerPause, Role.ANY_PEER, duration_ms=1_000), gap_percent=30)).mutations
    assert [pause.at_ns // MS for pause in pauses] == [500, 1_700, 2_900]


def test_each_link_gets_its_own_delay():
    allowed = sim.faults(sim.fault.RelayBuffer, peers=[SERVER])
    # Some seeds delay only one link, and which ones do depends on the version of Hypothesis.
    steps = [step(sim.fault.RelayBuffer, Role.LEADER, seed=seed) for seed in range(4)]
    runs = [run_plan(incident(Cue.TIME, one), allowed=allowed).mutations for one in steps]
    assert all(len(delay.links) == 1 and "c" in delay.peers_hit() for delays in runs for delay in delays)
    assert any(len({delay.floor_ns for delay in delays}) > 1 for delays in runs)


def test_kills_leave_a_peer_up_and_have_no_forbidden_repair():
    kill_all = incident(Cue.TIME, step(PeerKill, Role.ALL), *[step(PeerKill, Role.ANY_PEER, seed=n) for n in range(30)])
    mutations = run_plan(kill_all, allowed=sim.faults(sim.fault.PeerKill)).mutations
    assert [type(item) for item in mutations] == [PeerKill] * 4


@pytest.mark.parametrize(
    ("role", "size"), [(Role.LEADER, 1), (Role.FOLLOWER, 1), (Role.MINORITY, 2), (Role.MAJORITY, 3), (Role.ALL, 5)]
)
def test_the_size_of_a_role(role, size):
    run, _ = start(sim.faults())
    situation = Situation(servers=tuple("abcde"), leader="c", previous=(), actor=None, receiver=None)
    targets = [peers_in_role(role, situation, run.fault_state, seeded_draws(str(seed))) for seed in range(20)]
    assert {len(target) for target in targets} == {size}
    has_leader = {Role.LEADER: {True}, Role.FOLLOWER: {False}, Role.ALL: {True}}.get(role, {False, True})
    assert {"c" in target for target in targets} == has_leader


@pytest.mark.parametrize("role", Role)
def test_no_role_has_a_peer_that_faults_must_spare(role):
    run, _ = start(sim.faults(peers=["a"]))
    situation = Situation(servers=tuple("abc"), leader="c", previous=(), actor="b", receiver="c")
    assert peers_in_role(role, situation, run.fault_state, seeded_draws("0")) == ("a",)


@pytest.mark.slow
def test_plans_have_few_kinds_and_reach_them_all():
    _, window = start(sim.faults(*PROPERTY_FAULTS.values()))
    plans = [draw_plan(seeded_draws(str(seed)), window) for seed in range(300)]
    kinds = [{step.kind for incident in plan.incidents for step in incident.steps} for plan in plans]
    assert max(map(len, kinds)) == 3
    delays = [[step.delay_ms for step in incident.steps] for plan in plans for incident in plan.incidents]
    assert all(sorted(row) == row for row in delays), "else a cut could outlast its limit, until an earlier step's heal"
    assert set().union(*kinds) == set(PROPERTY_FAULTS) - ENDS


def test_durations_cross_each_timeout():
    draws = seeded_draws("0")
    durations = sorted({draws(durations_up_to(70_000)) for _ in range(1_000)})
    assert (durations[0], durations[-1]) == (50, 70_000)
    assert all(longer < 2 * shorter for shorter, longer in pairwise(durations))


def test_the_outage_limit_applies_to_all_durations():
    allowed, draws = sim.faults(outage_seconds=0.2, duration_ms=sim.ints(100, 900)), seeded_draws("0")
    for strategy in (allowed.duration_ms, allowed.down_ms, allowed.floor_ms, allowed.stall_ms):
        assert max(draws(strategy) for _ in range(100)) == 200


@pytest.mark.slow
def test_a_filter_may_reject_the_numbers_of_a_step():
    rare = sim.ints(1, 5_000).filter(lambda ms: ms % 7 == 0)
    plan = incident(Cue.TIME, *[step(PeerPause, Role.ANY_PEER, seed=seed) for seed in range(20)])
    assert run_plan(plan, allowed=sim.faults(sim.fault.PeerPause, duration_ms=rare)).mutations


@pytest.mark.slow
def test_the_outage_limit_ends_the_cuts_of_rules_too():
    allowed = sim.faults(sim.fault.Partition, sim.fault.Heal, outage_seconds=0.06, events=None)
    examples = SeededExamples("limited", type("Limited", (WithPlans,), {"faults": allowed, "quiet_ms": 1}))
    for seed in range(8):
        mutations = examples.example(seed).scenario.mutations
        heals_ns = [heal.at_ns for heal in mutations if isinstance(heal, Heal)]
        for cut in [fault for fault in mutations if isinstance(fault, Partition)]:
            assert any(0 <= at_ns - cut.at_ns <= 60 * MS for at_ns in heals_ns)


def test_a_held_message_belongs_to_its_fault():
    assert sim.fault.RelayBuffer(at_ns=1, links=(), floor_ns=20, duration_ns=300).over_ns() == 321


def count_plans(**attributes):
    """Return how many of 16 examples get a plan."""
    examples = SeededExamples("plans", type("Changed", (WithPlans,), attributes))
    with mock.patch.object(fault_policy, "draw_plan", wraps=draw_plan) as counted:
        for seed in range(16):
            examples.example(seed)
    return counted.call_count


@pytest.mark.slow
def test_many_examples_get_a_plan_unless_the_property_chooses_its_timing():
    assert count_plans() >= 4
    assert count_plans(faults=sim.faults(sim.fault.Restart, events=None)) == 0
    assert count_plans(faults=sim.faults(sim.fault.Restart, sim.after_events("Operation"))) == 0
    assert count_plans(faults=sim.faults(sim.fault.Restart, sim.after_events("Operation"), leader=lambda _: "a")) >= 4


@pytest.mark.parametrize(
    ("attributes", "message"),
    [
        ({"faults": sim.faults(leader=lambda _: "z")}, "returned 'z'; return None or one of a, b, c, d, e"),
        ({"faults": sim.faults(leader=lambda: "a")}, "raised TypeError.* It gets the machine"),
    ],
)
def test_a_mistake_in_the_function_for_the_leader(attributes, message):
    with pytest.raises(ArgumentError, match=message):
        count_plans(**attributes)
