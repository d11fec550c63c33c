"""File locks wait in virtual time, and no other process sees them."""

import sys

import pytest

from simharness.support.errors import EngineAbort
from tests.processes.running import run

OPEN_FILE = pytest.param("open file", marks=pytest.mark.skipif(sys.platform != "linux", reason="only Linux has it"))


@pytest.mark.parametrize("order", ["first", "drawn"])
@pytest.mark.parametrize("lock", ["flock", OPEN_FILE])
def test_threads_take_a_file_lock_in_turns(lock: str, order: str) -> None:
    """Closing the file releases the lock, and each peer has its own."""
    ran = run("file_locking:in_turns", peers=("a", "b"), args=[lock], thread_order=order)
    assert (ran.printed("a"), ran.printed("b"), ran.failures()) == (["0", "1", "2"], ["0", "1", "2"], [])


def test_a_lock_of_the_process_lets_all_its_threads_pass() -> None:
    """That is how `lockf` works on a real system."""
    assert run("file_locking:in_turns", args=["lockf"]).printed() == ["0", "0", "0"]


def test_waiting_for_an_own_file_lock_is_a_deadlock() -> None:
    """Nothing can wake the only thread."""
    (failure,) = run("file_locking:twice").failures()
    assert failure.startswith("deadlock")


@pytest.mark.parametrize("lock", ["flock", "lockf", "os.lockf", OPEN_FILE])
def test_a_lock_on_a_real_file_is_stopped(lock: str) -> None:
    """The report names the file and the remedy."""
    with pytest.raises(EngineAbort, match=r"would lock .*file_locking\.py.* relative path"):
        run("file_locking:outside", args=[lock])
