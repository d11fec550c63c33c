"""Safety assertions and safety checks end an example at the step that breaks them."""

import pytest
from hypothesis import find
from hypothesis.stateful import rule
from msgspec.structs import replace

import simharness as sim
from simharness.search.example.simulation import Simulation
from simharness.search.options import DEV, FIX
from simharness.search.shrink.shrinker import Shrinker
from simharness.simulator.checks.named_check import NamedCheck, with_parameters
from simharness.simulator.engine.execution import Termination
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import kind_of
from simharness.stateful.steps.rules_hold import RulesHold
from simharness.support.errors import InputError
from simharness.systems.swim.assertions import ConvergenceAfter, PeerDetectedDeadWithin
from simharness.systems.swim.strategies import swim_meshes
from tests.simulator.checks.registered import ASSERTION_TYPES
from tests.stateful.running import explore

MS, S = sim.NS_PER_MS, sim.NS_PER_S
LATE_NS = 1_500 * MS


class Ticker:
    """Records Late in each tick from 1.5 s on, and Done from 8 s on."""

    def __init__(self, context):
        pass

    def tick(self, now_ns):
        return [sim.host.RecordEvent({"kind": "Done" if now_ns >= 8 * S else "Late" if now_ns >= LATE_NS else "Early"})]

    def recv(self, message, now_ns):
        return []


TICKER = sim.JsonKind("tests.search.test_safety:TICKER", Ticker)


@sim.check(safety=True)
def never_late(run):
    """No event is Late."""
    assert [event.number for event in run.events] == list(range(len(run.events)))
    return sim.CheckResult(len(run.events), run.of_kind("Late"))


@sim.check
def gets_done(run):
    """An event is Done. Correct code fails this in a short run."""
    return sim.CheckResult(1, [] if run.of_kind("Done") else run.events[:1])


@sim.check(safety=True)
def wrongly_declared(run):
    """A mutation has the time at which the run ends."""
    return sim.CheckResult(1, [] if run.events[-1].at_ns == run.scenario.duration_ns else run.events[:1])


class NeverLate(sim.extension.SafetyAssertion, frozen=True, tag="tests.search.test_safety:NeverLate"):
    """No event is Late."""

    def checker(self, scenario):
        return sim.EventCount(event_kind="Late", max=0).checker(scenario)


class _Ticking(sim.SimulationMachine):
    scenarios = sim.meshes(TICKER, peers=1)
    max_duration_ms = 6_000
    quiet_ms = 9_000
    max_examples = 2


def ticker(**changes):
    return replace(find(_Ticking.scenarios, lambda _: True), **changes)


def test_every_built_in_assertion_is_a_safety_assertion():
    """`rules_hold` is none: its steps end an example by their exception."""
    assert [cls for cls in ASSERTION_TYPES if not issubclass(cls, sim.extension.SafetyAssertion)] == [RulesHold]
    assert with_parameters(sim.linearizable).is_safety
    assert not with_parameters(sim.checks.sequentially_consistent).is_safety


@pytest.mark.parametrize("profile", [FIX, DEV], ids=["as found", "shrunk"])
@pytest.mark.parametrize(
    "claim",
    [
        with_parameters(never_late),
        NeverLate(),
        NamedCheck(kind="tests.search.test_safety:NeverLate"),
        sim.EventCount(event_kind="Late", min=0, max=0),
    ],
    ids=["function", "class", "reference", "built-in"],
)
def test_a_violation_ends_the_example_at_its_step(claim, profile):
    """No later step runs. The claims that need the rest of the run are neither counted as Fail nor named."""
    times = []

    class Machine(_Ticking):
        assertions = (gets_done, sim.EventCount(event_kind="Done", min=1), claim)

        def check_invariants(self, *arguments):
            times.append(0 if self._stepper_or_none is None else self.now_ns)
            super().check_invariants(*arguments)

    stats, error = explore(Machine, profile=profile)
    scenario = error.failure.scenario
    assert len({at_ns for at_ns in times if at_ns > LATE_NS + 100 * MS}) <= 1
    assert (error.failure.kind, stats.counts.outcomes["Fail"]) == (kind_of(claim), 1)
    assert LATE_NS <= scenario.duration_ns <= LATE_NS + S
    assert [verdict.outcome for verdict in sim.simulate(scenario).verdicts] == ["Fail"]


def test_a_check_without_the_declaration_sees_only_whole_runs():
    """It would fail after every step."""
    stats, error = explore(type("Live", (_Ticking,), {"assertions": (gets_done,)}))
    assert (error, set(stats.counts.outcomes)) == (None, {"Pass"})


def test_a_wrong_declaration_is_an_error():
    """The example has lost its later steps and its other assertions, so it must not pass."""

    class Machine(_Ticking):
        assertions = (wrongly_declared,)

        def advance(self, ms, ns=0):
            super().advance(ms, ns)
            self.inject(PeerKill(at_ns=self.now_ns, peer="a"))

        advance = rule(ms=sim.ints(500, 500))(advance)

    with pytest.raises(InputError, match="remove `safety=True`"):
        explore(Machine)


def test_a_check_is_called_only_for_new_events():
    """A second call at the same time finds nothing."""
    run = Simulation(ticker(), KINDS, (never_late,))
    run.advance(S)
    assert run.newly_failed() is None
    run.advance(2 * S)
    assert run.newly_failed() == with_parameters(never_late)
    assert run.newly_failed() is None


def swim(*claims, script=()):
    return Simulation(replace(find(swim_meshes(peers=3), lambda _: True), mutations=script), KINDS, claims)


def test_a_template_for_a_fault_is_judged_from_then_on():
    """No peer can notice a kill in a millisecond."""
    run = swim(PeerDetectedDeadWithin.each_kill(within_ms=1), ConvergenceAfter(after_ns=60 * S, within_ns=S, peers=()))
    run.advance(S)
    run.inject(PeerKill(at_ns=S, peer="c"))
    run.snapshot(S + MS)
    assert run.newly_failed() is None
    run.advance(2 * S)
    assert run.newly_failed().peer == "c"
    ended = run.finish("x")
    assert (ended.scenario.duration_ns, [verdict.outcome for verdict in ended.verdicts]) == (2 * S, ["Fail"])


def test_a_template_knows_the_mutations_to_come():
    """`each_kill` claims nothing about a peer that returns."""
    script = (PeerKill(at_ns=S, peer="c"), PeerResurrect(at_ns=9 * S, peer="c", preserve_state=False))
    run = swim(PeerDetectedDeadWithin.each_kill(within_ms=1), script=script)
    run.snapshot(S + MS)
    run.advance(2 * S)
    assert run.newly_failed() is None


def test_a_template_for_the_quiet_phase_is_judged_after_it():
    """It reads the events from before that phase too."""

    def bind(facts):
        return [] if facts.quiet_from_ns is None else [NeverLate()]

    run = Simulation(ticker(), KINDS, (sim.extension.AssertionTemplate(bind),))
    run.advance(2 * S)
    assert run.newly_failed() is None
    run.heal_all(S)
    assert run.newly_failed() == NeverLate()


def test_the_shrunk_file_of_a_safety_check_ends_after_the_violation():
    """It ends at a whole second, one to two seconds later."""
    scenario = ticker(duration_ns=20 * S, assertions=(with_parameters(never_late),))
    assert Shrinker(scenario, KINDS).run().scenario.duration_ns == 3 * S


@pytest.mark.parametrize(("end_ns", "outcome"), [(S, "Inconclusive"), (2 * S, "Fail")])
def test_only_a_safety_check_can_fail_in_a_run_that_is_cut_short(end_ns, outcome):
    """Neither passes there."""
    whole = sim.simulate(ticker(duration_ns=end_ns, assertions=tuple(map(with_parameters, (gets_done, never_late)))))
    cut = Run(whole.scenario, whole.records, Termination(reason="aborted", at_ns=end_ns))
    assert [verdict.outcome for verdict in cut.verdicts] == ["Inconclusive", outcome]
