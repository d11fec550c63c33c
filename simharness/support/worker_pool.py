"""The pool of worker processes, on this machine and on a Dask cluster.

The pool starts workers on demand, gives each one item at a time, and records the outcome in a `Call`.
Its users decide what to run, and what to do about a lost worker: `search/workers.py` runs the jobs of
a search ahead of their turn, and `sweep/ordered_map.py` runs the seeds of a sweep.
"""

import pickle
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from multiprocessing.connection import wait
from typing import Any, Generic, TypeVar

from simharness.support.dask_cluster import Cluster, RemoteWorker, difference_error
from simharness.support.process_state import signals_blocked
from simharness.support.worker_process import NOTICE, Reply, WorkerEndedError, WorkerProcess, WorkerSetup

Worker = WorkerProcess | RemoteWorker
_Answer = TypeVar("_Answer")
_Call = TypeVar("_Call", bound="Call[Any]")


@dataclass(eq=False, kw_only=True)
class Call(Generic[_Answer]):
    """One call of the workers' function. The pool fills in these fields, and a subclass says what the call is for."""

    worker: Worker | None = None
    has_notice: bool = False
    """Whether the function has called `send_notice`."""
    is_done: bool = False
    answer: _Answer | None = None
    """What the function has returned."""
    error: BaseException | None = None
    """Why the worker was lost: `WorkerEndedError`, an `OperationalError` of the cluster, or what the function raised."""


class WorkerPool(Generic[_Call]):
    """Up to `local_workers` workers on this machine, and one for each thread of `cluster`.

    Call `configure` first. Then call `submit` while `busy_count` is less than `capacity()`, and
    `receive` to update the calls. A closed pool can be used again.

    Each worker takes a *slot* at its address. The slot is free again after `close`. The slot of a lost
    worker stays taken, unless `replaces_lost_workers` is true.
    """

    def __init__(self, local_workers: int, cluster: Cluster | None, *, replaces_lost_workers: bool) -> None:
        self._cluster = cluster
        self._replaces_lost_workers = replaces_lost_workers
        self._local_slots = Counter({WorkerProcess.address: local_workers})
        self._slots = self._local_slots
        """The number of slots at each address, as of the last `capacity()`. Those of the cluster come first."""
        self._taken_slots = Counter[str]()
        self._setup: WorkerSetup | None = None
        self._environment: Mapping[str, str] | None = None
        self._busy: dict[Worker, _Call] = {}
        self._idle: list[Worker] = []
        """The latest worker to answer comes last. It gets the next item, because its caches are the most recent."""

    @property
    def busy_count(self) -> int:
        """The number of workers that have an item."""
        return len(self._busy)

    def configure(self, setup: WorkerSetup, environment: Mapping[str, str] | None = None) -> None:
        """Say how to start workers, and end the workers that were started differently.

        Without `environment`, a worker inherits the variables of its parent: this process, or a Dask worker.
        """
        if (setup, environment) != (self._setup, self._environment):
            self.close()
            self._setup = setup
            self._environment = environment

    def capacity(self) -> int:
        """Take note of the Dask workers that have joined or left, and return how many workers can be busy at once."""
        if self._cluster is not None:
            self._slots = Counter({**self._cluster.thread_counts, **self._local_slots})
            for worker in [worker for worker in self._idle if worker.address not in self._slots]:
                self._idle.remove(worker)
                self._drop(worker)
        return len(self._busy) + len(self._idle) + (self._slots - self._taken_slots).total()

    def submit(self, call: _Call, item: object) -> None:
        """Send an item to an idle worker, or to a new one."""
        pickled = pickle.dumps(item)
        with signals_blocked():  # Ctrl-C must not leave a worker that `close` does not know
            call.worker = self._idle.pop() if self._idle else self._start_worker()
            self._busy[call.worker] = call
        call.worker.send(pickled)

    def wait(self, timeout_s: float) -> bool:
        """Wait until there is something to receive, and return whether there is."""
        return bool(wait([worker.pipe for worker in self._busy], timeout_s))

    def receive(self) -> list[_Call]:
        """Update the calls whose workers have sent a message, without waiting. Return those that are now done."""
        ready = wait([worker.pipe for worker in self._busy], 0)
        updated = [self._read_message(worker) for worker in list(self._busy) if worker.pipe in ready]
        return [call for call in updated if call.is_done]

    def close(self) -> None:
        """End all workers, and wait until the processes and files of the local ones are gone."""
        workers = [*self._busy, *self._idle]
        self._busy = {}
        self._idle = []
        for worker in workers:
            worker.ask_to_end()
            self._taken_slots[worker.address] -= 1
        for worker in workers:
            worker.await_end()

    def _start_worker(self) -> Worker:
        assert self._setup is not None
        address = next(iter(self._slots - self._taken_slots))
        self._taken_slots[address] += 1
        if self._cluster is None or address in self._local_slots:
            return WorkerProcess(self._setup, self._environment)
        return self._cluster.start_worker(address, self._setup, self._environment)

    def _drop(self, lost: Worker) -> None:
        lost.end()
        if self._replaces_lost_workers:
            self._taken_slots[lost.address] -= 1

    def _read_message(self, worker: Worker) -> _Call:
        # Remove the worker while reading, so that it is not reused after Ctrl-C in mid-message.
        call = self._busy.pop(worker)
        try:
            message = worker.answer()
        except WorkerEndedError as ended:
            message = pickle.dumps(Reply(error=ended))
        except BaseException:
            self._drop(worker)  # `close` no longer knows it
            raise
        if message == NOTICE:
            call.has_notice = True
            self._busy[worker] = call
            return call
        reply: Reply = pickle.loads(message)  # noqa: S301  # our worker wrote it
        differing = [used for used, digest in reply.input_digests.items() if used.digest() != digest]
        call.error = difference_error(differing[0].name) if differing else reply.error
        call.is_done = True
        if call.error is None:
            call.answer = reply.value
            self._idle.append(worker)
        else:
            self._drop(worker)
        return call
