"""A host waits for its dials: what is late, what is lost, and what it is told."""

from collections.abc import Sequence
from typing import Any

from simharness.simulator.engine.engine import Engine
from simharness.simulator.hosts.host import Action, Halt, RecordEvent, ScheduleTimer, Send
from simharness.simulator.network.link_network import LinkNetwork
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.faults.peers import PeerKill, PeerPause, PeerResurrect
from simharness.simulator.scenario.links import LinkOverrides
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import MeshDecl
from tests.simulator.engine.scripted import MS, Log, ScriptedKind, disks_of, heard, scenario

PERIOD = 10 * MS
FIRST_A = Root(1).host("a", "tick_offset").u64() % PERIOD
"""When `a` ticks first."""


def say(word: str) -> RecordEvent:
    return RecordEvent({"kind": "said", "what": word})


def talk(host: Any, now_ns: int) -> Sequence[Action]:
    """At its first tick `a` sends to both others, sets a timer, and records what it does in between."""
    if host.id != "a" or host.ticks > 1:
        return (say(f"tick {host.ticks}"),) if host.id == "a" else ()
    return (say("one"), Send("b", b"1"), ScheduleTimer(now_ns + MS, 7), say("two"), Send("c", b"2"), say("three"))


def run(*mutations: Mutation, tick: Any = talk, recv: Any = heard, **policy: int) -> Log:
    """Run three hosts for 100 ms; a dial takes 12 ms, one that fails 20 ms."""
    fields = {"cold_dial_penalty_ns": 12 * MS, "dial_timeout_ns": 20 * MS} | policy
    meshes = (MeshDecl(overrides=LinkOverrides(**fields)),)
    script = scenario("a", "b", "c", meshes=meshes, mutations=mutations)
    log = Log()
    kinds = {"scripted": ScriptedKind(tick, recv)}
    Engine(script, network=LinkNetwork(script), kinds=kinds, disks=disks_of(script), sink=log).run()
    return log


def lines(log: Log, host_id: str = "a") -> list[tuple[int, str]]:
    """Return what a host did, heard and was recorded to do, in ms after the first tick of `a`."""
    words = {"said": "what", "heard": "what", "DialOutcome": "warm", "DialStart": "to", "DropOnSend": "reason"}
    return [
        ((at_ns - FIRST_A) // MS, f"{event['kind']} {event[words[event['kind']]]}")
        for at_ns, host, _, event in log.lines()
        if host == host_id and event["kind"] in words
    ]


def test_the_rest_of_a_call_follows_the_dial() -> None:
    """Nothing is reordered, ticks of the time are gone, and a timer that was due comes after the whole call."""
    log = run()
    assert lines(log)[:10] == [
        (0, "said one"),
        (0, "DialStart b"),
        (12, "DialOutcome True"),
        (12, "said two"),
        (12, "DialStart c"),
        (24, "DialOutcome True"),
        (24, "said three"),
        (24, "heard timer 7"),
        (30, "said tick 2"),
        (40, "said tick 3"),
    ]
    assert lines(log, "b") == [(13, "heard app 1")]
    assert lines(log, "c") == [(25, "heard app 2")]


def test_a_dead_peer_blocks_its_sender_for_every_attempt() -> None:
    """Then the sender is told, after the rest of its call."""
    log = run(PeerKill(at_ns=0, peer="b"), dial_retries=1)
    assert lines(log)[:11] == [
        (0, "said one"),
        (0, "DialStart b"),
        (20, "DialOutcome False"),
        (20, "DialStart b"),
        (40, "DialOutcome False"),
        (40, "DropOnSend dial_failed"),
        (40, "said two"),
        (40, "DialStart c"),
        (52, "DialOutcome True"),
        (52, "said three"),
        (52, "heard timer 7"),
    ]
    assert lines(log)[11] == (52, "heard failed b dial_failed")


def test_a_peer_that_returns_answers_the_next_attempt() -> None:
    """Each attempt finds the peer as it is then."""
    back = PeerResurrect(at_ns=FIRST_A + 5 * MS, peer="b")
    log = run(PeerKill(at_ns=0, peer="b"), back, dial_retries=1)
    assert lines(log)[2:5] == [(20, "DialOutcome False"), (20, "DialStart b"), (32, "DialOutcome True")]
    assert lines(log, "b") == [(33, "heard app 1")]


def test_a_killed_host_finishes_no_dial() -> None:
    """The message is gone with the process, and the new one dials for itself."""
    kill, back = PeerKill(at_ns=FIRST_A + 5 * MS, peer="a"), PeerResurrect(at_ns=FIRST_A + 6 * MS, peer="a")
    log = run(kill, back)
    assert lines(log)[:5] == [
        (0, "said one"),
        (0, "DialStart b"),
        (16, "said one"),
        (16, "DialStart b"),
        (28, "DialOutcome True"),
    ]
    assert lines(log, "b") == [(29, "heard app 1")]


def test_a_pause_outlasts_a_dial_and_a_dial_a_pause() -> None:
    """The host goes on when both are over."""
    for duration_ns, until in ((3 * MS, 12), (30 * MS, 31)):
        log = run(PeerPause(at_ns=FIRST_A + MS, peer="a", duration_ns=duration_ns))
        assert lines(log)[2] == (until, "DialOutcome True")


def test_a_process_that_has_ended_does_not_answer() -> None:
    """Its connection is closed although its machine runs."""

    def tick(host: Any, now_ns: int) -> Sequence[Action]:
        return (Send("b", b"x"),) if host.id == "a" else ()

    def last(host: Any, message: Any, now_ns: int) -> Sequence[Action]:
        return (*heard(host, message, now_ns), *((Halt(),) if host.id == "b" else ()))

    assert lines(run(tick=tick, recv=last, cold_dial_penalty_ns=0))[:5] == [
        (0, "DialStart b"),
        (0, "DialOutcome True"),
        (10, "DialStart b"),
        (30, "DialOutcome False"),
        (30, "DropOnSend dial_failed"),
    ]


def test_dials_can_fail_at_once() -> None:
    """Without a timeout a failure takes a nanosecond, as a refused connection does."""
    log = run(dial_timeout_ns=0, dial_failure_prob_ppm=1_000_000, dial_retries=1)
    assert lines(log)[:7] == [
        (0, "said one"),
        (0, "DialStart b"),
        (0, "DialOutcome False"),
        (0, "DialStart b"),
        (0, "DialOutcome False"),
        (0, "DropOnSend dial_failed"),
        (0, "said two"),
    ]
