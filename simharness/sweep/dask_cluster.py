"""A `parallel_map` that runs on a Dask cluster, for `simharness sweep --dask`.

The client side (`_submit_and_collect`) packs the items into batches and submits each batch as a Dask task. The
worker side (`_call`) hands the items to a child process, which returns an "answer" for each: a pickled
result or exception. Child processes are reused within a sweep, but never across sweeps.

A Dask worker cannot run the items itself. It would keep stale modules from an earlier sweep, and it
could not stop a run that never ends.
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
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from simharness.support.dask_client import connect
from simharness.support.errors import OperationalError
from simharness.support.process_state import signals_blocked
from simharness.support.safe_repr import text_of
from simharness.support.worker_process import WorkerEndedError, WorkerProcess, WorkerSetup, lost_worker_error, result_of

if TYPE_CHECKING:
    from distributed import Client

Item = TypeVar("Item")
Result = TypeVar("Result")

_TASKS_PER_THREAD: Final = 4
"""The maximum number of outstanding tasks per thread of the cluster."""
_TASK_NS: Final = 200_000_000
"""The target duration of a task. Dask's own overhead is several milliseconds per task."""
_RETRIES: Final = 2
"""How often a task is retried if its child process dies."""
_CHECK_WORKERS_AFTER_S: Final = 5
"""How long to wait for a result before checking that the cluster has workers."""
_CANCEL_CHECK_S: Final = 1
"""How often a task that waits for its child process checks whether it was cancelled."""
_IDLE_S: Final = 5
"""An idle child process is ended after this time, because a Dask worker is not told when a sweep is over."""
_LOCAL_CLUSTER_OPTIONS: Final = {
    "processes": False,  # the threads only wait for their processes
    "threads_per_worker": 1,
    "memory_limit": 0,
    "silence_logs": logging.CRITICAL,
    # A scheduler always serves HTTP. On its usual port, a second sweep would print a warning.
    "scheduler_kwargs": {"dashboard": False, "dashboard_address": "127.0.0.1:0"},
}


class _BatchResult(NamedTuple):
    answers: list[bytes]
    """A pickled result or exception for each item, which `result_of` returns or raises."""
    elapsed_ns: int
    """Never zero, because the client divides by it."""


class _IdleProcess(NamedTuple):
    sweep_id: str
    process: WorkerProcess
    timer: threading.Timer
    """Ends the process after `_IDLE_S`."""


_IDLE: Final[list[_IdleProcess]] = []
"""The idle child processes of this Dask worker. Its threads share the list, under `_IDLE_LOCK`."""
_IDLE_LOCK: Final = threading.Lock()


def parallel_map(
    function: Callable[[Item], Result], items: Iterator[Item], address: str, jobs: int
) -> Iterator[Result]:
    """Yield the result of a function for each item, in order. The scheduler repeats the items of a worker that is lost.

    Args:
        function: A function of a module that the workers can import.
        items: Its arguments.
        address: The address of the scheduler; empty for a cluster of `jobs` workers on this machine.
        jobs: The number of workers of that cluster.

    Raises:
        Exception: Whatever `function` raises.
        UsageError: If no scheduler answers at the address.
        OperationalError: If Dask is missing, or the cluster fails or keeps losing the process of an item.
    """
    with closing(_connect(address, jobs)) as client:  # closing cancels its tasks
        yield from map(result_of, _submit_and_collect(client, WorkerSetup.of(function), items))


def _submit_and_collect(client: "Client", setup: WorkerSetup, items: Iterator[object]) -> Iterator[bytes]:
    """Keep the cluster supplied with tasks, and yield the answers in the order of the items.

    The duration of an item is not known in advance. So batches start with one item, and after each
    task their size is adjusted towards `_TASK_NS`, at most doubling.
    """
    call = partial(_call, client.id, setup)
    running: deque[tuple[list[object], Any]] = deque()  # each batch with its future, oldest first
    batch_size = 1
    try:
        while True:
            thread_count = max(1, sum(client.nthreads().values()))
            free_slots = max(0, _TASKS_PER_THREAD * thread_count - len(running))
            new_items = list(islice(items, free_slots * batch_size))
            for batch in _batches(new_items, free_slots):
                pickled = [pickle.dumps(item) for item in batch]
                running.append((batch, client.submit(call, pickled, pure=False, retries=_RETRIES)))
            if not running:
                return
            batch, future = running.popleft()
            answers, elapsed_ns = _wait_for_task(client, batch, future)
            ideal_size = len(answers) * _TASK_NS // elapsed_ns
            batch_size = max(1, min(2 * batch_size, ideal_size))
            yield from answers
    except OperationalError:
        raise
    except Exception as error:  # noqa: BLE001  # Dask's exceptions have no common base class
        message = (
            "the cluster failed. Its scheduler and workers need this package, and the workers need this directory. "
            f"Dask says {type(error).__name__}: {text_of(error)}"
        )
        raise OperationalError(message) from None


def _batches(items: list[object], max_count: int) -> list[list[object]]:
    """Split items evenly into at most `max_count` batches, so that all threads share the last items."""
    count = max(max_count, 1)
    size = max(1, (len(items) + count - 1) // count)
    return [items[first : first + size] for first in range(0, len(items), size)]


def _connect(address: str, jobs: int) -> "Client":
    if address:
        return connect("--dask", address)
    return connect("--dask", "", n_workers=jobs, **_LOCAL_CLUSTER_OPTIONS)


def _wait_for_task(client: "Client", batch: list[object], future: Any) -> _BatchResult:
    """Return the result of `_call`. If the cluster has no workers, warn and keep waiting, as some may join."""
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


def _call(sweep_id: str, setup: WorkerSetup, items: list[bytes]) -> _BatchResult:
    """Run a batch on a Dask worker.

    The call has exclusive use of its child process, which is not in `_IDLE` meanwhile. After a
    complete batch, the process goes to `_IDLE` for the next task with the same `sweep_id`.

    Raises:
        WorkerEndedError: With the exit code and the index of the current item, if the child process
            dies or Dask cancels the task.
    """
    from distributed import get_worker  # noqa: PLC0415  # an extra

    with signals_blocked():
        process = _idle_process(sweep_id) or WorkerProcess(setup)
    worker = get_worker()
    task = worker.state.tasks[worker.get_current_task()]
    answers: list[bytes] = []
    began_ns = time.monotonic_ns()
    try:
        for item in items:
            process.send(item)
            while task.state != "cancelled" and not process.pipe.poll(_CANCEL_CHECK_S):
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
        _IDLE.append(_IdleProcess(sweep_id, process, timer))
    return _BatchResult(answers, elapsed_ns=1 + time.monotonic_ns() - began_ns)


def _idle_process(sweep_id: str) -> WorkerProcess | None:
    """Remove and return an idle process of this sweep, if one is still alive."""
    with _IDLE_LOCK:
        _IDLE[:] = [entry for entry in _IDLE if entry.process.is_alive]
        idle = next((entry for entry in _IDLE if entry.sweep_id == sweep_id), None)
        if idle is None:
            return None
        _IDLE.remove(idle)
    idle.timer.cancel()
    idle.timer.join()  # the timer may already have fired
    return idle.process if idle.process.is_alive else None
