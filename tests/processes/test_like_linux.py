"""The locks of SQLite, pauses and mocks act as they do without the simulator."""

import _sqlite3
import sys
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from simharness.processes.faults.delays import Stall
from simharness.processes.program.guest.sqlite import _first_vfs
from simharness.simulator.scenario.faults.peers import PeerPause
from tests.processes.running import MS, S
from tests.processes.runtimes import Run

PAUSE = PeerPause(at_ns=S, peer="a", duration_ns=5 * S)


@pytest.mark.slow
def test_sqlite_decides_which_statements_wait(run: Run) -> None:
    """An executable runs SQLite unchanged, so it checks the expected results."""
    ran = run("like_linux:meets_writers")
    assert ran.printed() == ["done"], ran.failures()


@pytest.mark.skipif(sys.platform != "linux", reason="only there are the symbols of a module local")
def test_the_table_of_sqlite_is_found_without_its_symbol() -> None:
    assert _first_vfs(SimpleNamespace(Connection=_sqlite3.Connection)) == _first_vfs(_sqlite3)


def test_a_reply_during_a_pause_comes_before_its_timeout(run: Run) -> None:
    """K2."""
    ran = run("like_linux:waits_for_a_reply", peers=("a", "b"), mutations=(PAUSE,))
    assert ran.printed() == ["xx"], ran.failures()


def test_a_timeout_can_also_come_before_the_reply(run: Run) -> None:
    """On Linux, SIGSTOP interrupts `epoll_wait`. An event loop then runs its timers before it polls again."""
    pause = replace(PAUSE, last_sender_first=True)
    ran = run("like_linux:waits_for_a_reply", peers=("a", "b"), mutations=(pause,))
    assert ran.printed() == ["timed out"], ran.failures()


@pytest.mark.skipif(sys.platform != "linux", reason="needs epoll")
def test_epoll_has_the_order_of_arrival_after_a_pause(run: Run) -> None:
    ran = run("like_linux:polls_two_replies", peers=("a", "b"), mutations=(PAUSE,))
    assert ran.printed() == ["[1, 0]"], ran.failures()


def test_hooks_call_no_mock(run: Run) -> None:
    stall = Stall(at_ns=700 * MS, peer="a", duration_ns=S, delay_ns=MS, prob_ppm=1_000_000)
    ran = run("like_linux:works_with_mocks", mutations=(stall,))
    assert ran.printed() == ["done"], ran.failures()
    assert all(ran.of("a", kind) for kind in ("Printed", "ProgramLogged", "ProgramStalled"))


def test_a_peek_leaves_the_data_in_a_socket_pair(run: Run) -> None:
    ran = run("like_linux:peeks_at_a_socket_pair")
    assert ran.printed() == ["ab abc"], ran.failures()


@pytest.mark.skipif(sys.platform != "linux", reason="needs abstract names")
def test_an_abstract_name_lasts_as_long_as_its_socket(run: Run) -> None:
    ran = run("like_linux:binds_an_abstract_name")
    assert ran.printed() == ["True", "EADDRINUSE", "ECONNREFUSED", "bound"], ran.failures()


@pytest.mark.skipif(sys.platform != "linux", reason="uses Linux's request number")
def test_fionread_fills_its_buffer(run: Run) -> None:
    ran = run("like_linux:counts_unread_bytes")
    assert ran.printed() == ["0 3 True", "0 3 True"], ran.failures()


def test_sendall_times_out_between_two_writes(run: Run) -> None:
    ran = run("like_linux:sends_past_the_deadline")
    assert ran.printed() == ["TimeoutError"], ran.failures()


def test_interrupt_main_runs_the_signal_handler(run: Run) -> None:
    ran = run("like_linux:interrupts_the_main_thread")
    assert ran.printed() == ["handled", "KeyboardInterrupt", "ValueError"], ran.failures()
