"""The membership assertions judge peers other than the bundled SWIM by their events."""

from pathlib import Path

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.report.vacuity_text import describe_missed_goals
from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.systems.swim import assertions as swim
from simharness.systems.swim.assertions.accusations import NoNewAccusation
from tests.simulator.checks import support
from tests.stateful.running import explore

MEMBERS = ("a", "b", "c")
KINDS = {"a": "program", "b": "executable", "c": "own:NODE", "client": "program"}
PEERS = [
    sim.scenario.PeerDecl(id=peer, kind=kind, initial_state="ready", kind_config={"node": "not a table"})
    for peer, kind in KINDS.items()
]
WINDOW = {"window_start_ns": 10, "window_end_ns": 50}
DEADLINE = {"after_ns": 10, "within_ns": 40}
ALIVE_AT = swim.AllAliveAt(at_ns=50, peers=MEMBERS)
THROUGHOUT = swim.AllAliveThroughout(peers=MEMBERS, **WINDOW)
CONVERGES = swim.ConvergenceAfter(peers=MEMBERS, **DEADLINE)
DETECTED = swim.PeerDetectedDeadWithin(peer="a", **DEADLINE)
RESURRECTS = swim.DeadPeerResurrectsWithin(peer="a", **DEADLINE)
NO_FLAP = swim.NoFlapWhileProbesOk(peer="a", suspicion_timeout_ns=6, **WINDOW)
NO_DEAD = swim.NoDeadWhenProbesOk(peer="a", suspicion_timeout_ns=6, **WINDOW)
BOUNDED = swim.SelfIncarnationBounded(peer="a", max_value=1)


class Run(support.Run):
    """Records only the required fields."""

    def holds(self, at_ns, observers, peers, state):
        for observer in observers:
            for peer in peers:
                self.event(at_ns, observer, "SwimTransition", KINDS[observer], peer=peer, to=state)
        return self

    def acks(self, at_ns):
        for observer, target in ("ab", "ba", "ca"):
            self.event(at_ns, observer, "SwimProbeAcked", target=target)
        return self

    def flaps(self, state, *, again_ns=23):
        return self.holds(20, "b", "a", state).holds(21, "b", "a", "Alive").acks(22).holds(again_ns, "b", "a", state)


def joined(observers=MEMBERS):
    return Run().holds(1, observers, MEMBERS, "Alive")


def judged(assertion, run):
    """Return the outcome and its note. The run and its bundle must give the same outcome."""
    evaluator = StreamingEvaluator(support.scenario((assertion,), PEERS))
    for record in run.records:
        evaluator.observe(record)
    (verdict,) = evaluator.close(100)
    return f"{support.outcome(assertion, run, peers=PEERS)}: {verdict.note or ''}"


CUT = sim.fault.Partition(at_ns=2, peers_a=("a",), peers_b=("b", "c"))
NO_TIMEOUT = swim.NoFlapWhileProbesOk(peer="a", **WINDOW)
CASES = {
    "snapshot is ignored": (ALIVE_AT, joined().snap(20, "a"), "Pass"),
    "suspect": (ALIVE_AT, joined().holds(9, "b", "a", "Suspect"), "Fail: b holds a Suspect"),
    "exit": (ALIVE_AT, joined().event(5, "a", "ProgramEnded"), "Inconclusive: a is down"),
    "exit of a host": (ALIVE_AT, joined().mutate(sim.fault.ProcessExit(at_ns=5, peer="c")), "Inconclusive: c is down"),
    "no rejoin": (ALIVE_AT, joined().event(5, "a", "ProgramEnded").resurrect(6, "a"), "Fail: a has no entry for b"),
    "rejoin": (ALIVE_AT, joined().kill(5, "a").resurrect(6, "a").holds(7, "a", "bc", "Alive"), "Pass"),
    "process loses state": (ALIVE_AT, joined().kill(5, "a").resurrect(6, "a", preserve=True), "Fail"),
    "host keeps state": (ALIVE_AT, joined().kill(5, "c").resurrect(6, "c", preserve=True), "Pass"),
    "repeated state": (THROUGHOUT, joined().holds(20, "a", "b", "Alive"), "Pass"),
    "own state": (THROUGHOUT, joined().holds(20, "a", "a", "Suspect"), "Pass"),
    "late join": (THROUGHOUT, joined("ab").holds(20, "c", "ab", "Alive"), "Fail"),
    "disagreement": (CONVERGES, joined().holds(5, "b", "c", "Dead"), "Fail: a holds c Alive, but b holds c Dead"),
    "just in time": (CONVERGES, joined().holds(5, "b", "c", "Dead").holds(50, "b", "c", "Alive"), "Pass"),
    "dissenter exits": (CONVERGES, joined().holds(5, "b", "c", "Dead").event(20, "b", "ProgramEnded"), "Pass"),
    "removed": (CONVERGES, joined().kill(2, "a").holds(5, "b", "a", "Dead").holds(5, "c", "a", "Unknown"), "Pass"),
    "detected": (DETECTED, joined().kill(10, "a").holds(20, "bc", "a", "Dead"), "Pass"),
    "undetected": (DETECTED, joined().kill(10, "a").holds(20, "b", "a", "Dead"), "Fail: c holds a Alive"),
    "never knew": (DETECTED, joined("b").holds(1, "c", "b", "Alive").holds(20, "b", "a", "Dead"), "Inconclusive"),
    "returns": (RESURRECTS, joined().holds(5, "b", "a", "Dead").holds(20, "b", "a", "Alive"), "Pass"),
    "stays dead": (RESURRECTS, joined().holds(5, "b", "a", "Dead"), "Fail: b holds a Dead"),
    "client does not gossip": (RESURRECTS, joined().mutate(CUT).holds(5, "b", "a", "Dead"), "Inconclusive"),
    "flap": (NO_FLAP, joined().flaps("Suspect"), "Fail"),
    "flap without Suspect": (NO_FLAP, joined().flaps("Dead"), "Fail"),
    "old ack": (NO_FLAP, joined().flaps("Suspect", again_ns=28), "Pass"),
    "no timeout": (NO_TIMEOUT, joined().flaps("Suspect", again_ns=28), "Inconclusive: the suspicion timeout"),
    "one direction": (NO_FLAP, joined().acked(20, "b", "a"), "Inconclusive: a, c recorded no `SwimProbeAcked`"),
    "false death": (NO_DEAD, joined().acks(20).holds(22, "b", "a", "Dead"), "Fail"),
    "death repeated": (NO_DEAD, joined().holds(5, "b", "a", "Dead").acks(20).holds(22, "b", "a", "Dead"), "Pass"),
    "false removal": (NO_DEAD, joined().acks(20).holds(22, "b", "a", "Unknown"), "Fail"),
    "late removal": (NO_DEAD, joined().holds(5, "b", "a", "Dead").acks(20).holds(22, "b", "a", "Unknown"), "Pass"),
    "flap by removal": (NO_FLAP, joined().flaps("Unknown"), "Fail"),
    "stays removed": (
        RESURRECTS,
        joined().holds(5, "b", "a", "Dead").holds(5, "c", "a", "Unknown").holds(20, "b", "a", "Alive"),
        "Fail: c has no entry for a",
    ),
    "failed probe": (
        NO_DEAD,
        joined().acks(20).event(21, "b", "SwimProbeTimedOut", target="a").holds(22, "b", "a", "Dead"),
        "Pass",
    ),
    "low": (BOUNDED, Run().event(1, "a", "SwimIncarnationBumped", to=0), "Pass"),
    "high": (BOUNDED, Run().event(1, "a", "SwimIncarnationBumped", to=2), "Fail"),
}


@pytest.mark.parametrize(("assertion", "run", "expected"), CASES.values(), ids=CASES)
def test_verdicts_in_a_mixed_cluster(assertion, run, expected):
    assert judged(assertion, run).startswith(expected)


@pytest.mark.parametrize("assertion", [ALIVE_AT, THROUGHOUT, CONVERGES, DETECTED, RESURRECTS, NO_FLAP, NO_DEAD])
def test_a_member_without_transitions_is_named(assertion):
    assert judged(assertion, joined("ab").acks(20)).startswith("Inconclusive: c recorded no `SwimTransition`")


@pytest.mark.parametrize(
    ("state_at_b", "states_at_c", "expected"),
    [
        ("Dead", [], "Inconclusive: c has restarted"),
        ("Dead", ["Alive"], "Fail: c holds a Alive"),
        ("Dead", ["Dead"], "Pass"),
        ("Dead", ["Alive", "Unknown"], "Pass"),
        ("Alive", [], "Fail: b holds a Alive"),
    ],
)
def test_a_restart_does_not_detect_a_death(state_at_b, states_at_c, expected):
    run = joined().kill(10, "a").kill(12, "c").resurrect(13, "c").holds(20, "b", "a", state_at_b)
    for at_ns, state in enumerate(states_at_c, start=30):
        run.holds(at_ns, "c", "a", state)
    assert judged(DETECTED, run).startswith(expected)


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        (["Dead", "Suspect", "Dead"], "Fail: b moves a from Dead to Suspect"),
        (["Unknown", "Suspect"], "Fail: b moves a from Unknown to Suspect"),
        (["Alive", "Dead"], "Fail: b moves a from Alive to Dead"),
        (["Suspect", "Dead", "Unknown"], "Pass"),
        (["Dead", "Alive"], "Pass"),
    ],
)
def test_an_old_suspicion_may_end_but_not_return(states, expected):
    run = joined().holds(5, "b", "a", "Suspect")
    for at_ns, state in enumerate(states, start=20):
        run.holds(at_ns, "b", "a", state)
    assert judged(NoNewAccusation(peers=MEMBERS, **WINDOW), run).startswith(expected)


@pytest.mark.parametrize(
    ("assertion", "missing"),
    [
        *((assertion, "SwimTransition") for assertion in (ALIVE_AT, CONVERGES, DETECTED, RESURRECTS)),
        (NO_FLAP, "SwimProbeAcked"),
        (BOUNDED, "SwimIncarnationBumped"),
        (swim.WorkerAliveThroughout(peer="b", **WINDOW), "stage_lifecycle"),
        (swim.NameResolvesWithin(name="x", observers=("a", "c"), from_ns=0, within_ns=50), "name_registry"),
        (swim.SwimRulesHold(), "check_model"),
        (sim.checks.MessageSizeBounded(message_kind="Ping", max_bytes=1), "Ping"),
        (sim.checks.RelayQueueDepthBounded(relay="R", max_bytes=1), "relay R"),
    ],
)
def test_missing_input_is_named(assertion, missing):
    result = judged(assertion, Run().snap(15, "a").kill(20, "b"))
    assert result.startswith("Inconclusive")
    assert missing in result


@pytest.mark.parametrize("assertion", [THROUGHOUT, CONVERGES, RESURRECTS, NO_FLAP, BOUNDED])
@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        ("SwimTransition", {"peer": "a:7946", "to": "Dead"}, "peer: peer b recorded 'a:7946'. It must be one of a, b"),
        ("SwimTransition", {"peer": ["a"], "to": "Dead"}, "SwimTransition.peer"),
        ("SwimTransition", {"peer": "a", "to": "dead"}, "one of Alive, Suspect"),
        ("SwimProbeAcked", {"peer": "a"}, "target: .* without this field"),
        ("SwimIncarnationBumped", {"to": "3"}, "an integer"),
    ],
)
def test_a_malformed_event_is_refused(assertion, kind, fields, message):
    with pytest.raises(sim.errors.InputError, match=message):
        judged(assertion, joined().event(10, "b", kind, **fields))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "outcomes"), [("healthy", ["Pass"] * 4), ("flap", ["Fail", "Inconclusive", "Pass"])])
def test_a_program_that_prints_events(name, outcomes, monkeypatch):
    folder = Path(__file__).with_name("own_swim")
    monkeypatch.syspath_prepend(folder)
    run = sim.simulate(sim.load(folder / f"{name}.toml"))
    assert [verdict.outcome for verdict in run.verdicts] == outcomes


@pytest.mark.parametrize("assertion", [ALIVE_AT, CONVERGES, RESURRECTS])
def test_a_failure_cites_the_transition_and_the_deadline(assertion):
    run = joined().holds(5, "b", "a", "Dead")
    assert support.failed_at(assertion, run, peers=PEERS)[-2:] == (run.records[-1].sequence, -1)


@pytest.mark.parametrize("timeout", ["5s", -1])
def test_an_unusable_timeout_setting_is_unknown(timeout):
    peers = [replace(peer, kind_config={"suspicion_timeout_ns": timeout}) for peer in PEERS]
    run = joined().acks(20).holds(22, "b", "a", "Dead")
    assert support.outcome(swim.NoDeadWhenProbesOk(peer="a", **WINDOW), run, peers=peers) == "Inconclusive"


@pytest.mark.parametrize("assertion", [ALIVE_AT, THROUGHOUT, CONVERGES])
def test_one_peer_named_twice_is_refused(assertion):
    errors = dict(assertion.parameter_errors({"peers": ("a", "a")}, complete=False))
    assert errors["peers"].startswith("names one peer")


class Silent(sim.Node):
    pass


SILENT = sim.JsonKind(f"{__name__}:SILENT", Silent)


def test_a_search_reports_the_missing_input():
    class Bounded(sim.SimulationMachine):
        scenarios = sim.meshes(SILENT, peers=2)
        assertions = (swim.SelfIncarnationBounded.each_peer(max_value=1),)
        max_duration_ms, max_examples = 1_000, 3

    result, _ = explore(Bounded)
    (message,) = describe_missed_goals(result.goals)
    assert "is Inconclusive: a recorded no `SwimIncarnationBumped`" in message
    assert "More time" not in message
