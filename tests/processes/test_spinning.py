"""`preempt_loops` lets other threads run while one spins."""

import pytest

from simharness.processes.program.guest import scheduler
from simharness.processes.shared.stack_dump import location_in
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


@pytest.mark.slow
def test_a_computation_takes_no_longer_than_in_reality(run: Run) -> None:
    (ms,) = run("spinning:computes").printed()
    assert 1 <= int(ms) <= 10


@pytest.mark.slow
def test_a_loop_without_end_aborts_the_run() -> None:
    with pytest.raises(EngineAbort, match="turn_seconds"):
        running.run("spinning:never_ends", turn_seconds=1, seconds=1)


def test_the_stuck_thread_is_found_behind_a_waiting_thread() -> None:
    waiting = [f'  File "{scheduler.__file__}", line 1 in {name}' for name in ("_hand_over", "_run_and_join")]
    dump = "\n\n".join([*waiting, '  File "/app/main.py", line 7 in spin'])
    assert location_in(dump) == " at /app/main.py:7 in spin"
