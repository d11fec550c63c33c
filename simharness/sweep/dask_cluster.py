"""Runs the items of a sweep on a Dask cluster, and returns the results in the order of the items (extra `dask`)."""

import logging
import os
import sys
from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from multiprocessing import resource_tracker
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, TypeVar

from simharness.core.errors import InputError, RefusedError
from simharness.core.signals import signals_blocked
from simharness.sweep.process_pool import describe_item

if TYPE_CHECKING:
    from distributed import Client

Item = TypeVar("Item")
Found = TypeVar("Found")

_AHEAD: Final = 4
"""The most items for each thread of the cluster that are submitted before the oldest one is finished."""

_NO_DASHBOARD: Final = {"dashboard": False, "dashboard_address": "127.0.0.1:0"}
"""A scheduler always serves HTTP. On its usual port, a second sweep would print a warning."""

_ONE_RUN: Final = Lock()
"""A process runs one item at a time, whatever the number of its threads: a run redirects the output of the whole process."""


def ordered(function: Callable[[Item], Found], items: Iterator[Item], address: str, jobs: int) -> Iterator[Found]:
    """Yield the result of a function for each item, in order. The scheduler repeats the items of a worker that is lost.

    Args:
        function: A function of a module that the workers can import.
        items: Its arguments.
        address: The address of the scheduler; empty for a cluster of `jobs` processes on this machine.
        jobs: The number of processes of that cluster.

    Raises:
        RefusedError: If an item is refused.
        InputError: If the cluster cannot be reached, or keeps losing the workers of an item.
    """
    client = _connect(address, jobs)
    running: deque[tuple[Item, Any]] = deque()
    try:
        while True:
            free = _AHEAD * max(1, sum(client.nthreads().values())) - len(running)
            running.extend(
                (item, client.submit(_call, function, item, str(Path.cwd()), pure=False))
                for item in islice(items, max(free, 0))
            )
            if not running:
                return
            found = _result(*running.popleft())
            if isinstance(found, RefusedError):
                raise found
            yield found
    finally:
        client.cancel([future for _, future in running])
        client.close()


def _connect(address: str, jobs: int) -> "Client":
    try:
        from distributed import Client  # noqa: PLC0415  # slow to import, and an extra
    except ImportError:
        rule = "needs the extra `dask`: pip install 'simharness[dask]' (in a clone: pip install -e '.[dask]')"
        raise InputError(file="(command line)", field="--dask", rule=rule) from None
    try:
        if address:
            return Client(address)
        resource_tracker.ensure_running()  # else it starts below, and unblocks the signals
        with signals_blocked():
            return Client(
                n_workers=jobs, threads_per_worker=1, scheduler_kwargs=_NO_DASHBOARD, silence_logs=logging.CRITICAL
            )
    except (OSError, ValueError) as error:
        rule = f"no scheduler answers at {address!r}: {error}"
        raise InputError(file="(command line)", field="--dask", rule=rule) from None


def _result(item: object, future: Any) -> Any:
    from distributed import KilledWorker  # noqa: PLC0415

    try:
        return future.result()
    except KilledWorker:
        rule = f"several worker processes ended, each with {describe_item(item)} among its tasks"
        raise InputError(file="(system)", field="(processes)", rule=rule) from None


def _call(function: Callable[[Item], Found], item: Item, folder: str) -> Found | RefusedError:
    """Run an item in a worker, in the directory of the command, so that relative paths and modules mean the same."""
    with _ONE_RUN:
        os.chdir(folder)
        if "" not in sys.path:
            sys.path.append("")
        try:
            return function(item)
        except RefusedError as error:  # an exception would be written to the log of the worker
            return error
