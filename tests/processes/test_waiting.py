"""Programs that sleep, take locks and start threads run in virtual time, the same way every time."""

import pytest

from simharness.simulator.scenario.faults.peers import (
    ClockOffset,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessExit,
    ProcessSignal,
)
from tests.processes.running import MS, S, run


def test_sleep_takes_virtual_time() -> None:
    ran = run("waiting:sleeps")
    assert ran.printed() == [
        "1767225601.000001 2026-01-01T00:00:01.000002+00:00",
        "1767225602.000003 2026-01-01T00:00:02.000004+00:00",
        "1767225603.000005 2026-01-01T00:00:03.000006+00:00",
    ]
    assert ran.of("a", "ProgramEnded") == [{"kind": "ProgramEnded", "status": 0}]


def test_peers_differ_and_runs_do_not() -> None:
    ran = run("waiting:identity", peers=("a", "b"), args=["x"])
    assert ran.printed("a")[1] == "100 a a 6.0.0 a a,b ['x'] ."
    assert ran.printed("b")[1] == "100 b b 6.0.0 b a,b ['x'] ."
    drawn = [*ran.printed("a")[0].split(), *ran.printed("b")[0].split()]
    assert len(set(drawn)) == len(drawn)
    assert run("waiting:identity", peers=("a", "b"), args=["x"]) == ran
    assert run("waiting:identity", peers=("a", "b"), args=["x"], seed=2) != ran


def test_threads_run_one_at_a_time() -> None:
    ran = run("waiting:threads")
    assert ran.printed() == [
        "w0 0.0 0.0",
        "w1 0.5 0.5",
        "w2 1.0 1.0",
        "w0 1.5 1.5",
        "w1 2.0 2.5",
        "w2 2.5 3.5",
        "45 3.8",
        "1 False 4.3",
    ]


@pytest.mark.slow
def test_a_drawn_order_of_threads_shows_a_race_and_replays_it() -> None:
    assert run("waiting:race").printed() == ["20"]
    outcomes = [run("waiting:race", thread_order="drawn", seed=seed).printed() for seed in range(5)]
    assert any(outcome != ["20"] for outcome in outcomes)
    assert outcomes == [run("waiting:race", thread_order="drawn", seed=seed).printed() for seed in range(5)]


def test_signals_are_virtual() -> None:
    assert run("waiting:alarms").printed() == [
        "alarm 14 2.0",
        "slept 5.0",
        "alarm 14 5.0",
        "no such process",
    ]


def test_polling_lets_time_pass() -> None:
    """Each 1,000 readings take 1 ms, and then 1, 2 and 4 ms of computing: 10 ms have passed after 3,000."""
    assert run("waiting:polls").printed() == ["2999"]


def test_a_clock_never_goes_back() -> None:
    """Also if packets arrive faster than the program reads its clock."""
    assert run("waiting:reads_clocks_between_packets", peers=("a", "b")).printed() == ["True"]


def test_each_machine_has_its_own_monotonic_clock() -> None:
    """The seed chooses it."""
    runs = [run("waiting:tells_uptime", peers=("a", "b"), seed=seed) for seed in (1, 2)]
    assert len({round(float(ran.printed(peer)[0])) for ran in runs for peer in "ab"}) == 4


def test_only_a_reboot_restarts_the_monotonic_clock() -> None:
    """A kill is a reboot, and the exit of a process is not."""
    stops = ProcessExit(at_ns=S, peer="a"), PeerKill(at_ns=3 * S, peer="a"), ProcessSignal(at_ns=5 * S, peer="a")
    faults = [fault for stop in stops for fault in (stop, PeerResurrect(at_ns=stop.at_ns + S, peer="a"))]
    first, second, rebooted, last = map(float, run("waiting:tells_uptime", mutations=tuple(faults)).printed())
    assert 10 <= rebooted <= 60 < first
    assert (second - first, last - rebooted) == pytest.approx((2, 2))


def test_polling_a_ready_socket_lets_others_run() -> None:
    assert run("waiting:polls_a_ready_socket").printed() == ["stopped", "stopped"]


def test_polling_an_event_lets_others_run() -> None:
    assert run("waiting:polls_an_event").printed() == ["started"]


def test_a_failure_is_an_event() -> None:
    ran = run("waiting:fails")
    of_thread, failure = ran.of("a", "ProgramFailed")
    assert failure["error"] == "ValueError: no good"
    assert 'File "tests/processes/apps/waiting.py"' in failure["traceback"]
    assert of_thread["error"] == "ZeroDivisionError: division by zero"
    assert ran.of("a", "ProgramEnded") == [{"kind": "ProgramEnded", "status": 1}]


def test_sigterm_runs_the_handler() -> None:
    ran = run("waiting:terminated", mutations=(ProcessSignal(at_ns=2 * S, peer="a"),))
    assert ran.printed() == ["cleaned up 2.0"]
    assert ran.of("a", "ProgramEnded") == [{"kind": "ProgramEnded", "status": 3}]
    assert ran.failures() == []


@pytest.mark.parametrize(("mutation", "signum"), [(ProcessSignal, 15), (ProcessExit, 9)])
def test_a_signal_without_a_handler_ends_the_program(mutation: type[ProcessExit | ProcessSignal], signum: int) -> None:
    ran = run("waiting:forever", mutations=(mutation(at_ns=2 * S + MS, peer="a"),))
    assert len(ran.printed()) == 2
    assert ran.of("a", "ProgramEnded") == [{"kind": "ProgramEnded", "signal": signum}]
    assert ran.failures() == []


@pytest.mark.parametrize("stop", [PeerKill, ProcessExit])
def test_a_restart_runs_the_program_again(stop: type[PeerKill | ProcessExit]) -> None:
    ran = run("waiting:forever", mutations=(stop(at_ns=2 * S + MS, peer="a"), PeerResurrect(at_ns=7 * S, peer="a")))
    assert [line.split()[0] for line in ran.printed()] == ["1", "2", "1", "2"]


def test_a_restart_waits_for_a_graceful_shutdown() -> None:
    """The resurrect comes while the process still drains."""
    faults = ProcessSignal(at_ns=S, peer="a"), PeerResurrect(at_ns=2 * S, peer="a")
    assert run("waiting:drains", mutations=faults).printed() == ["up", "drained", "up"]


def test_a_pause_stops_the_program_and_not_the_clock() -> None:
    ran = run("waiting:forever", mutations=(PeerPause(at_ns=S + MS, peer="a", duration_ns=4 * S),), seconds=7)
    assert [line.split()[1] for line in ran.printed()] == ["1.0", "5.001", "6.001"]


def test_a_slow_peer_needs_time_for_its_own_work() -> None:
    ran = run(
        "waiting:forever", mutations=(PeerSlow(at_ns=0, peer="a", factor_x100=1000, duration_ns=9 * S),), seconds=4
    )
    assert [line.split()[1] for line in ran.printed()] == ["1.009", "2.018", "3.027"]


def test_a_wrong_wall_clock_leaves_the_steady_clock_alone() -> None:
    ran = run("waiting:forever", mutations=(ClockOffset(at_ns=S + MS, peer="a", offset_ns=60 * S),), seconds=3)
    assert ran.printed() == ["1 1.0 1767225601.0", "2 2.0 1767225662.0"]


def test_a_blocked_signal_waits() -> None:
    """`sigwait` takes the first one. The second one ends the program when it is unblocked."""
    ran = run("waiting:blocks_signals", mutations=tuple(ProcessSignal(at_ns=at * S, peer="a") for at in (1, 2)))
    assert ran.printed() == ["SIGTERM 1.0", "['SIGTERM'] 3.0"]
    assert ran.of("a", "ProgramEnded") == [{"kind": "ProgramEnded", "signal": 15}]


def test_an_error_in_a_thread_is_a_failure() -> None:
    """The other threads go on."""
    ran = run("waiting:threads_fail")
    assert [event["error"].partition(":")[0] for event in ran.of("a", "ProgramFailed")] == [
        "ZeroDivisionError",
        "ValueError",
    ]
    assert ran.printed()[-1] == "goes on"


def test_the_objects_of_a_thread_are_finalized_before_it_hands_over() -> None:
    """Thread-local objects, context variables and arguments are gone when `join` returns, as in plain Python."""
    assert run("waiting:finalizers").printed() == ["closed joined closed joined closed"]
