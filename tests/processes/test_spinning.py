"""`preempt_loops` lets other threads run while one spins."""

import pytest

from simharness.support.errors import EngineAbort
from tests.processes import running
from tests.processes.runtimes import Run


@pytest.mark.slow
@pytest.mark.parametrize("spinner", ["main", "thread"])
def test_a_loop_that_waits_for_another_thread_ends(run: Run, spinner: str) -> None:
    first, second = (run("spinning:waits", args=[spinner]) for _ in range(2))
    assert not first.failures()
    assert [2 <= int(ms) <= 15 for ms in first.printed()] == [True] * 4
    assert first.digest == second.digest


def test_a_computation_takes_no_longer_than_in_reality(run: Run) -> None:
    (ms,) = run("spinning:computes").printed()
    assert 1 <= int(ms) <= 10


@pytest.mark.slow
def test_a_loop_without_end_aborts_the_run() -> None:
    with pytest.raises(EngineAbort, match="turn_seconds"):
        running.run("spinning:never_ends", turn_seconds=1, seconds=1)
