"""A parallel `map` over the worker pool, which yields results in the order of the items.

Workers receive the items in batches. On this machine, a batch is a single item. A round trip through
Dask takes longer than a short run, so on a cluster the batches grow until they take about `_BATCH_NS`.

Errors and lost workers are handled in order too, so the outcome does not depend on the number of workers.
"""

import sys
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import cache, partial
from itertools import islice
from typing import Any, Final, NamedTuple, TypeVar

from simharness.support.dask_cluster import Cluster, RemoteWorker
from simharness.support.errors import OperationalError, OutsideError
from simharness.support.worker_pool import Call, WorkerPool
from simharness.support.worker_process import ENDS_A_WORKER, WorkerEndedError, WorkerSetup

_Item = TypeVar("_Item")
_Value = TypeVar("_Value")

_BATCHES_PER_WORKER: Final = 4
"""Limits how many batches may be queued but not yet yielded, so that results cannot pile up behind a slow item."""
_BATCH_NS: Final = 500_000_000
_MAX_BATCH_SIZE: Final = 100
"""A lost batch is repeated item by item, which must not take long."""
_RETRIES: Final = 2
"""How often a cluster repeats an item whose worker has died."""
_CHECK_CLUSTER_S: Final = 1
"""How long to wait for a result before looking for workers that have joined."""


class _BatchResult(NamedTuple):
    values: list[Any]
    error: BaseException | None
    """The error of the item after the last value. Later items did not run."""
    elapsed_ns: int


@dataclass(eq=False)
class _Batch(Call[_BatchResult]):
    items: list[Any]
    retries: int = 0


def ordered_map(
    function: Callable[[_Item], _Value], items: Iterator[_Item], workers: int | Cluster
) -> Generator[_Value]:
    """Yield `function(item)` for each item, in order. The workers end when the generator ends or is closed.

    Args:
        function: A picklable function.
        items: Its arguments. An error names an item by its `str`, such as `seed 9`.
        workers: The maximum number of workers on this machine, or a cluster.

    Raises:
        Exception: Whatever `function` raises.
        OperationalError: If a worker dies and its item is not repeated, or the cluster fails or has other code.
        KeyboardInterrupt: If a signal in `ENDS_A_WORKER` has ended a local worker.
    """
    local_workers, cluster = (0, workers) if isinstance(workers, Cluster) else (workers, None)
    batches = deque[_Batch]()  # not yet yielded, in order
    batch_size = 1
    warn_once = cache(partial(print, file=sys.stderr))
    with closing(WorkerPool[_Batch](local_workers, cluster, replaces_lost_workers=True)) as pool:
        pool.configure(WorkerSetup.of(partial(_run_batch, function)))
        while True:
            pool.receive()
            capacity = pool.capacity()
            max_batches = max(1, capacity) * _BATCHES_PER_WORKER
            while len(batches) < max_batches and (next_items := list(islice(items, batch_size))):
                batches.append(_Batch(next_items))
            if not batches:
                return
            unsent = (batch for batch in batches if batch.worker is None)
            for batch in islice(unsent, capacity - pool.busy_count):
                pool.submit(batch, batch.items)

            if not batches[0].is_done:
                if not pool.wait(_CHECK_CLUSTER_S) and cluster is not None:
                    _check_cluster(cluster, warn_once)
                continue
            first = batches.popleft()
            if first.answer is None:
                batches.extendleft(reversed(_retry_or_raise(first)))
                continue
            yield from first.answer.values
            if first.answer.error is not None:
                raise first.answer.error
            if cluster is not None:
                ideal_size = len(first.items) * _BATCH_NS // max(1, first.answer.elapsed_ns)
                batch_size = max(1, min(ideal_size, 2 * batch_size, _MAX_BATCH_SIZE))


def _check_cluster(cluster: Cluster, warn: Callable[[str], object]) -> None:
    """Raise an error if the scheduler is lost. A cluster without workers is not an error, because some may join."""
    if (failure := cluster.failure) is not None:
        raise failure
    if not cluster.thread_counts:
        warn("waiting: the cluster has no workers")


def _retry_or_raise(lost: _Batch) -> list[_Batch]:
    """Return the batches that replace one whose worker was lost. Each has one item, so that an error can name it."""
    error = lost.error
    assert error is not None
    if isinstance(lost.worker, RemoteWorker) and isinstance(error, OperationalError):
        raise OperationalError(f"{lost.worker.address}: {error}")
    if not isinstance(error, WorkerEndedError):
        raise error
    if isinstance(lost.worker, RemoteWorker):
        if lost.retries < _RETRIES:
            return [_Batch([item], lost.retries + 1) for item in lost.items]
    elif error.exit_code in [-number for number in ENDS_A_WORKER]:
        raise KeyboardInterrupt
    how = "several times" if error.exit_code is None else f"exit code {error.exit_code}"
    raise OutsideError(f"a worker process ended by itself, {how}, in the run of {lost.items[0]}")


def _run_batch(function: Callable[[Any], object], items: list[object]) -> _BatchResult:
    """Run in a worker."""
    began_ns = time.monotonic_ns()
    values = []
    error = None
    try:
        for item in items:
            values.append(function(item))  # noqa: PERF401  # the values before an error are kept
    except (Exception, KeyboardInterrupt) as raised:  # noqa: BLE001  # `ordered_map` raises it
        error = raised
    return _BatchResult(values, error, time.monotonic_ns() - began_ns)
