"""Deadlocks in what only an executable can do. `test_failures.py` has the cases that run in both runtimes."""

from textwrap import dedent

import pytest

from simharness.simulator.scenario.faults.peers import ProcessSignal
from tests.processes.executable.support import needs, python, run
from tests.processes.running import S

pytestmark = pytest.mark.slow

IMPORTS = (
    "import asyncio, multiprocessing, os, signal, subprocess, sys, threading, time\n"
    "from tests.processes.apps import locking\n"
)


def failures_of(code: str, **options: object) -> list[str]:
    """Return the names of the failures of a Python command."""
    ran = run({"a": python("-c", IMPORTS + dedent(code))}, **options)
    return [event["signature"].partition(" at ")[0] for event in ran.of("a", "ProgramFailed")]


DEADLOCKS = {
    "forked child": "multiprocessing.get_context('fork').Process(target=locking.opposite_order).start()",
    "spawned child": "multiprocessing.get_context('spawn').Process(target=locking.opposite_order).start()",
    "child that has exited": "multiprocessing.get_context('fork').Process(target=locking.daemons_at_exit).start()",
    "main thread stays in C": "locking.daemons_at_exit(); signal.sigwait([signal.SIGUSR1])",
    "holder is lost in a fork": """
        lock = threading.Lock()
        locking.start(lambda: lock.acquire() and time.sleep(99))
        time.sleep(1)
        os.fork() or lock.acquire()
    """,
    "new thread has the ident of the holder": """
        locking.serve()
        lock = threading.Lock()
        locking.start(lock.acquire).join()
        time.sleep(1)
        locking.start(time.sleep, 99)
        lock.acquire()
    """,
}
NO_DEADLOCKS = {
    "pool of processes": """
        from concurrent.futures import ProcessPoolExecutor
        ProcessPoolExecutor(2).submit(time.sleep, 99).result()
    """,
    "lock of another process": """
        shared, own = multiprocessing.Lock(), threading.Lock()
        shared.acquire()
        if os.fork():
            time.sleep(99)
        with own:
            locking.start(own.acquire)
            shared.acquire()
    """,
    "futures of the parent": """
        async def main():
            failed = asyncio.create_task(asyncio.to_thread(divmod, 1, 0))
            jobs = asyncio.Queue()
            jobs.put_nowait(1)
            waiting = asyncio.create_task(jobs.join())
            await asyncio.sleep(1)
            os.fork() or os._exit(0)
            os.fork() or threading.Event().wait()
            await asyncio.gather(failed, waiting, asyncio.sleep(99), return_exceptions=True) if failed.exception() else 0
        asyncio.run(main())
    """,
}


@pytest.mark.parametrize("case", DEADLOCKS)
def test_a_deadlock_of_any_python_process_is_a_failure(case: str) -> None:
    """Each process is inspected, however it has started and wherever its main thread waits."""
    assert failures_of(DEADLOCKS[case]) == ["deadlock"]


@pytest.mark.parametrize("case", NO_DEADLOCKS)
def test_waiting_for_another_process_is_no_deadlock(case: str) -> None:
    """Nor does a forked child answer for the tasks of its parent."""
    assert failures_of(NO_DEADLOCKS[case]) == []


def test_a_child_is_inspected_when_its_parent_stops() -> None:
    """The end of the first process kills the others."""
    assert failures_of(DEADLOCKS["forked child"], mutations=(ProcessSignal(at_ns=5 * S, peer="a"),)) == ["deadlock"]


@needs(packages=("uvloop",))
@pytest.mark.parametrize(
    ("program", "failures"),
    [("tasks", ["deadlock"]), ("tasks_with_timeout", []), ("tasks_with_wait_for", []), ("acquired_by_wait_for", [])],
)
def test_tasks_on_uvloop(program: str, failures: list[str]) -> None:
    """Its timers and its callbacks are not those of asyncio."""
    assert failures_of(f"import uvloop; uvloop.run(locking.{program}())") == failures
