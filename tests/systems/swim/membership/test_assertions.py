"""The assertions that only the membership properties use, on events that are written by hand."""

import pytest
from msgspec.structs import replace

from simharness import fault
from simharness.systems.swim.assertions.accusations import NoNewAccusation
from simharness.systems.swim.assertions.alive import NoneDeadThroughout
from simharness.systems.swim.assertions.exits import NoMemberExits
from simharness.systems.swim.assertions.incarnation_rules import IncarnationRulesHold
from simharness.systems.swim.assertions.load import LoadBounded
from simharness.systems.swim.assertions.revival import PeerStaysDead
from tests.simulator.checks.support import Run, outcome

ABC = ("a", "b", "c")


class Events(Run):
    def holds(self, at_ns, state, incarnation=None, observer="b"):
        fields = {} if incarnation is None else {"incarnation": incarnation}
        return self.event(at_ns, observer, "SwimTransition", peer="a", to=state, **fields)

    def bump(self, at_ns, to):
        return self.event(at_ns, "a", "SwimIncarnationBumped", to=to)


def refuted():
    """Return a run in which `a` has refuted one suspicion."""
    return Events().bump(0, 0).holds(11, "Suspect", 0).bump(12, 1)


@pytest.mark.parametrize(
    ("run", "expected"),
    [
        (refuted(), "Pass"),
        (refuted().bump(13, 2), "Fail"),
        (refuted().bump(13, 1), "Pass"),
        (Events().holds(11, "Suspect", 0).bump(12, 1).bump(13, 2), "Fail"),
        (refuted().holds(13, "Alive", 1).bump(14, 2), "Fail"),
        (refuted().holds(13, "Dead").bump(14, 2), "Pass"),
        (refuted().timed_out(13, "c", "a").bump(14, 2), "Pass"),
        (refuted().timed_out(13, "c", "a", "direct").bump(14, 2), "Fail"),
        (refuted().holds(13, "Suspect", 0, observer="c").bump(14, 2), "Fail"),
        (refuted().holds(13, "Alive", 1).holds(14, "Dead", 1).holds(15, "Alive", 0), "Fail"),
        (refuted().holds(13, "Alive", 1).holds(14, "Unknown").holds(15, "Alive", 0), "Pass"),
        (Events().bump(0, 0).bump(12, 1), "Inconclusive"),
        (Events().bump(0, 0).bump(12, 1).holds(20, "Suspect", 1), "Fail"),
        (refuted().bump(51, 2), "Pass"),
        (refuted().kill(13, "a").resurrect(14, "a").bump(14, 0).bump(15, 2), "Pass"),
        (refuted().holds(13, "Suspect", 2), "Fail"),
        (refuted().holds(13, "Alive", 1).holds(14, "Suspect", 0), "Fail"),
        (refuted().holds(13, "Alive", 1).holds(14, "Suspect", 0, observer="c"), "Pass"),
        (refuted().holds(13, "Alive", 1).holds(14, "Dead", 0), "Fail"),
        (Events().bump(0, 0).bump(5, 1), "Inconclusive"),
        (Events().holds(11, "Suspect"), "Inconclusive"),
    ],
)
def test_incarnation_rules(run, expected):
    assert outcome(IncarnationRulesHold(window_start_ns=10, window_end_ns=50), run) == expected


def test_a_final_death_overrides_any_incarnation():
    run = refuted().holds(13, "Alive", 1).holds(14, "Dead", 0)
    assert outcome(IncarnationRulesHold(window_start_ns=10, window_end_ns=50, dead_is_final=True), run) == "Pass"


def signalled():
    return Run().mutate(fault.ProcessSignal(at_ns=5, peer="a"))


@pytest.mark.parametrize(
    ("before", "at_ns", "expected"),
    [
        (Run(), 10, "Fail"),
        (Run(), 21, "Pass"),
        (Run().kill(5, "a"), 10, "Pass"),
        (Run().kill(5, "b"), 10, "Fail"),
        (Run().kill(5, "a").resurrect(6, "a"), 10, "Fail"),
        (Run().mutate(fault.ProcessExit(at_ns=5, peer="a", only_child=True)), 10, "Fail"),
        (signalled().resurrect(6, "a"), 10, "Pass"),
        (signalled().event(6, "a", "ProgramEnded", status=0).resurrect(7, "a"), 10, "Fail"),
        (signalled().kill(6, "a").resurrect(7, "a"), 10, "Fail"),
    ],
)
def test_no_member_exits(before, at_ns, expected):
    run = before.event(at_ns, "a", "ProgramEnded", status=0)
    assert outcome(NoMemberExits(window_end_ns=20), run) == expected


def traffic(*times_ns, size=10):
    """Return a run in which `a`, the busiest peer, sends two idle messages of 10 bytes, and then these."""
    run = Run().sent(0, "a", "ping", 10).sent(9, "a", "ack", 10).sent(9, "b", "ack", 10)
    for at_ns in times_ns:
        run.sent(at_ns, "a", "ping", size)
    return run


@pytest.mark.parametrize(
    ("run", "expected"),
    [
        (traffic(20, 21, 22, 23), "Pass"),
        (traffic(20, 21, 22, 23, 29, size=1), "Fail"),
        (traffic(20, 21, 22, 23, 30), "Pass"),
        (traffic(15, 16, 17, 18, 19, 20), "Pass"),
        (traffic(20, 21, 22, 23).sent(23, "b", "ack", 40), "Pass"),
        (traffic(20, size=40), "Pass"),
        (traffic(20, size=41), "Fail"),
        (Run().sent(20, "a", "ping", 10), "Inconclusive"),
    ],
)
def test_load_bounded(run, expected):
    assertion = LoadBounded(
        idle_from_ns=0, period_ns=10, window_start_ns=20, window_end_ns=50, max_messages_factor=2, max_bytes_factor=2
    )
    assert outcome(assertion, run) == expected


@pytest.mark.parametrize(("state", "expected"), [("Suspect", "Pass"), ("Dead", "Fail"), ("Unknown", "Fail")])
def test_a_suspicion_can_be_allowed(state, expected):
    run = Run().snaps(10, *ABC).turn(15, "a", "c", "Alive", state)
    assert outcome(NoneDeadThroughout(window_start_ns=10, window_end_ns=20, peers=ABC), run) == expected
    assert (
        outcome(NoNewAccusation(window_start_ns=10, window_end_ns=20, peers=ABC, allows_suspect=True), run) == expected
    )


def test_an_accused_member_cannot_refute_while_it_is_down():
    assertion = PeerStaysDead(peer="a", observers=("b",), window_start_ns=20, window_end_ns=30)
    run = Events().snaps(1, *ABC).kill(5, "a").holds(7, "Suspect").holds(8, "Alive").holds(9, "Dead")
    assert outcome(assertion, run) == "Pass"
    assert outcome(replace(assertion, no_revival_from_ns=5), run) == "Fail"
    assert outcome(replace(assertion, no_revival_from_ns=8), run) == "Pass"
