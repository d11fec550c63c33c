"""A parallel `map` over local worker processes, which yields results in the order of the items.

Workers are started on demand, handle one item at a time, and are killed when the generator ends or is
closed. A worker replies with an "answer", a pickled result or exception, which `result_of` unpacks.
"""

import pickle
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection, wait
from typing import Final, NamedTuple, TypeVar, cast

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
Result = TypeVar("Result")

_ITEMS_PER_WORKER: Final = 4
"""Limits how many items may be started but not yet yielded, so that answers cannot pile up behind a slow item."""


class _Assignment(NamedTuple):
    position: int
    item: object
    worker: WorkerProcess


def _do_nothing() -> None:
    """The default `start` function. A lambda could not be pickled."""


def parallel_map(
    function: Callable[[Item], Result], items: Iterator[Item], jobs: int, *, start: Callable[[], object] = _do_nothing
) -> Iterator[Result]:
    """Yield `function(item)` for each item, in order.

    Args:
        function: A picklable function.
        items: Its arguments.
        jobs: The maximum number of workers.
        start: Called once in each worker, before its first item.

    Raises:
        Exception: Whatever `function` or `start` raises.
        OperationalError: If a worker dies.
        KeyboardInterrupt: If a signal in `ENDS_A_WORKER` has ended a worker.
    """
    setup = WorkerSetup.of(function, start)
    workers: list[WorkerProcess] = []  # each is either in `idle` or in `busy`
    idle: list[WorkerProcess] = []
    busy: dict[Connection, _Assignment] = {}
    answers: dict[int, bytes] = {}  # not yet yielded, by the position of the item
    numbered_items = enumerate(items)
    next_to_yield = 0
    try:
        while True:
            while len(busy) < jobs and len(busy) + len(answers) < jobs * _ITEMS_PER_WORKER:
                try:
                    position, item = next(numbered_items)
                except StopIteration:
                    break
                if not idle:
                    with signals_blocked():  # Ctrl-C would leak a worker that is not in `workers` yet
                        workers.append(WorkerProcess(setup))
                    idle.append(workers[-1])
                worker = idle.pop()
                worker.send(pickle.dumps(item))
                busy[worker.pipe] = _Assignment(position, item, worker)
            if next_to_yield in answers:
                # Errors are raised in order too, so the outcome does not depend on the number of workers.
                yield result_of(answers.pop(next_to_yield))
                next_to_yield += 1
            elif busy:
                for pipe in wait(list(busy)):
                    finished = busy.pop(cast("Connection", pipe))
                    answers[finished.position] = _read_answer(finished.worker, finished.item)
                    idle.append(finished.worker)
            else:
                return
    finally:
        for worker in workers:
            worker.end()


def _read_answer(worker: WorkerProcess, item: object) -> bytes:
    try:
        return worker.answer()
    except WorkerEndedError as ended:
        exit_code = ended.args[0]
        if -exit_code in ENDS_A_WORKER:  # a negative exit code is the number of a fatal signal
            raise KeyboardInterrupt from None
        raise lost_worker_error(item, f"exit code {ended}") from None
