"""A process pool for one command. It returns results in the order of the items, and all its processes end with the command."""

import pickle
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection, wait
from typing import Final, TypeVar, cast

from simharness.support.process_state import signals_blocked
from simharness.support.worker_process import (
    ENDS_A_WORKER,
    WorkerEndedError,
    WorkerProcess,
    WorkerSetup,
    lost_worker_error,
    result_of,
)

Item = TypeVar("Item")
Found = TypeVar("Found")

_AHEAD: Final = 4
"""The most items for each process that may be started before the oldest one is finished."""


def parallel_map(
    function: Callable[[Item], Found], items: Iterator[Item], jobs: int, *, start: Callable[[], object] = int
) -> Iterator[Found]:
    """Yield the result of a function for each item, in order. Up to `jobs` processes run it; each first calls `start`.

    `items` is asked again after each result, even if it had no item before. So an item may depend on earlier results.

    Raises:
        Exception: If an item, or `start`, has raised it.
        OperationalError: If a process is killed from outside.
        KeyboardInterrupt: If a signal to the whole process group has ended a process.
    """
    setup = WorkerSetup.of(function, start)
    workers: list[WorkerProcess] = []
    idle: list[WorkerProcess] = []
    busy: dict[Connection, tuple[int, object, WorkerProcess]] = {}
    done: dict[int, bytes] = {}
    todo, due = enumerate(items), 0
    try:
        while True:
            while len(busy) < jobs and len(busy) + len(done) < jobs * _AHEAD:
                index, item = next(todo, (-1, None))
                if index < 0:
                    break
                if not idle:
                    with signals_blocked():  # until the worker is in the list of those that are killed at the end
                        workers.append(WorkerProcess(setup))
                    idle.append(workers[-1])
                worker = idle.pop()
                worker.send(pickle.dumps(item))
                busy[worker.pipe] = index, item, worker
            if due in done:
                # An error is raised only now, so that it does not depend on the number of workers.
                yield result_of(done.pop(due))
                due += 1
            elif busy:
                for pipe in wait([*busy]):
                    index, running, worker = busy.pop(cast("Connection", pipe))
                    done[index] = _answer(worker, running)
                    idle.append(worker)
            else:
                return
    finally:
        for worker in workers:
            worker.end()


def _answer(worker: WorkerProcess, item: object) -> bytes:
    try:
        return worker.answer()
    except WorkerEndedError as ended:
        if -ended.args[0] in ENDS_A_WORKER:
            raise KeyboardInterrupt from None
        raise lost_worker_error(item, f"exit code {ended}") from None
