"""Runs the items of a sweep on a Dask cluster, and returns the results in the order of the items (extra `dask`).

A Dask worker passes its items to processes that are new for each sweep. The worker itself would keep the modules of
an earlier sweep, although their files have changed. It could also not stop a run that never ends.
"""

import logging
import pickle
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, TypeVar

from simharness.support.errors import OperationalError, UsageError
from simharness.support.process_state import signals_blocked
from simharness.support.safe_repr import text_of
from simharness.support.worker_process import WorkerEndedError, WorkerProcess, WorkerSetup, lost_worker_error, result_of

if TYPE_CHECKING:
    from distributed import Client

Item = TypeVar("Item")
Result = TypeVar("Result")

_AHEAD: Final = 4
"""The maximum number of tasks for each thread of the cluster that are submitted before the oldest one is finished."""
_TASK_NS: Final = 200_000_000
"""A task has as many items as take about so long, because Dask itself needs several milliseconds for each task."""
_RETRIES: Final = 2
"""How often a task is repeated after its process has ended."""
_CHECK_WORKERS_AFTER_S: Final = 5
"""After so long without a result, the command looks whether the cluster has workers."""
_IDLE_S: Final = 5
"""A process that gets no item for so long ends. A Dask worker does not learn when a sweep is over."""
_LOCAL: Final = {
    "processes": False,  # the threads only wait for their processes
    "threads_per_worker": 1,
    "memory_limit": 0,
    "silence_logs": logging.CRITICAL,
    # A scheduler always serves HTTP. On its usual port, a second sweep would print a warning.
    "scheduler_kwargs": {"dashboard": False, "dashboard_address": "127.0.0.1:0"},
}
_IDLE: Final[list[tuple[str, WorkerProcess, threading.Timer]]] = []
"""In a Dask worker: the processes that wait for the next item of their sweep, each with the timer that ends it."""
_IDLE_LOCK: Final = threading.Lock()


def parallel_map(
    function: Callable[[Item], Result], items: Iterator[Item], address: str, jobs: int
) -> Iterator[Result]:
    """Yield the result of a function for each item, in order. The scheduler repeats the items of a worker that is lost.

    Args:
        function: A function of a module that the workers can import.
        items: Its arguments. It is asked again after each result, so an item may depend on earlier results.
        address: The address of the scheduler; empty for a cluster of `jobs` workers on this machine.
        jobs: The number of workers of that cluster.

    Raises:
        Exception: If an item has raised it.
        UsageError: If no scheduler answers at the address.
        OperationalError: If Dask is missing, or the cluster fails or keeps losing the process of an item.
    """
    with closing(_connect(address, jobs)) as client:  # closing cancels its tasks
        yield from map(result_of, _answers(client, WorkerSetup.of(function), items))


def _answers(client: "Client", setup: WorkerSetup, items: Iterator[object]) -> Iterator[bytes]:
    call = partial(_call, client.id, setup)
    running: deque[tuple[list[object], Any]] = deque()
    size = 1
    try:
        while True:
            free = _AHEAD * max(1, sum(client.nthreads().values())) - len(running)
            for batch in _batches(list(islice(items, max(free, 0) * size)), free):
                pickled = [*map(pickle.dumps, batch)]
                running.append((batch, client.submit(call, pickled, pure=False, retries=_RETRIES)))
            if not running:
                return
            answers, taken_ns = _result(client, *running.popleft())
            size = max(1, min(2 * size, len(answers) * _TASK_NS // taken_ns))
            yield from answers
    except OperationalError:
        raise
    except Exception as error:  # noqa: BLE001  # those of Dask have no common base
        message = (
            "the cluster failed. Its scheduler and workers need this package, and the workers need this directory. "
            f"Dask says {type(error).__name__}: {text_of(error)}"
        )
        raise OperationalError(message) from None


def _batches(items: list[object], max_count: int) -> list[list[object]]:
    """Split items evenly into at most so many lists. All threads should get some of the last ones."""
    size = max(1, -(-len(items) // max(max_count, 1)))
    return [items[first : first + size] for first in range(0, len(items), size)]


def _connect(address: str, jobs: int) -> "Client":
    try:
        from distributed import Client  # noqa: PLC0415  # slow to import, and an extra
    except ImportError:
        message = "--dask needs the extra `dask`: pip install 'simharness[dask]' (in a clone: pip install -e '.[dask]')"
        raise OperationalError(message) from None
    for name in ("distributed", "distributed.client"):  # the command reports its errors itself
        logging.getLogger(name).setLevel(logging.CRITICAL)
    try:
        return Client(address) if address else Client(n_workers=jobs, **_LOCAL)
    except (OSError, RuntimeError, TypeError, ValueError) as error:
        if address:
            raise UsageError("--dask", f"no scheduler answers at {address!r}: {error}") from None
        raise OperationalError(f"cannot start a Dask cluster: {error}") from None


def _result(client: "Client", batch: list[object], future: Any) -> tuple[list[bytes], int]:
    """Wait for a task. Say so if the cluster has no workers: it may still get some."""
    from distributed import KilledWorker  # noqa: PLC0415  # an extra

    has_warned = False
    while True:
        try:
            return future.result(_CHECK_WORKERS_AFTER_S)  # type: ignore[no-any-return]  # the result of `_call`
        except TimeoutError:
            if not has_warned and not client.nthreads():
                sys.stderr.write("waiting: the cluster has no workers\n")
                has_warned = True
        except WorkerEndedError as ended:
            code, index = ended.args
            raise lost_worker_error(batch[index], f"exit code {code}") from None
        except KilledWorker:
            raise lost_worker_error(f"{batch[0]} or a later one", "several times") from None


def _call(sweep: str, setup: WorkerSetup, items: list[bytes]) -> tuple[list[bytes], int]:
    """Run items in a process of a sweep; return their answers and the time in ns. If Dask cancels the task, kill the process."""
    from distributed import get_worker  # noqa: PLC0415  # an extra

    with signals_blocked():
        process = _idle_process(sweep) or WorkerProcess(setup)
    worker = get_worker()
    task = worker.state.tasks[worker.get_current_task()]
    answers, began_ns = list[bytes](), time.monotonic_ns()
    try:
        for item in items:
            process.send(item)
            while task.state != "cancelled" and not process.pipe.poll(1):
                pass
            if task.state == "cancelled":
                raise WorkerEndedError(None)  # noqa: TRY301  # Dask drops the result of a cancelled task
            answers.append(process.answer())
    except WorkerEndedError as ended:
        process.end()
        raise WorkerEndedError(ended.args[0], len(answers)) from None
    timer = threading.Timer(_IDLE_S, process.end)
    timer.daemon = True
    timer.start()
    with _IDLE_LOCK:
        _IDLE.append((sweep, process, timer))
    return answers, 1 + time.monotonic_ns() - began_ns


def _idle_process(sweep: str) -> WorkerProcess | None:
    """Take a waiting process of a sweep, if one is still alive."""
    with _IDLE_LOCK:
        _IDLE[:] = [entry for entry in _IDLE if entry[1].is_alive]
        waiting = next((entry for entry in _IDLE if entry[0] == sweep), None)
        if waiting is None:
            return None
        _IDLE.remove(waiting)
    _, process, timer = waiting
    timer.cancel()
    timer.join()  # it may be ending the process now
    return process if process.is_alive else None
