"""Worker processes on a Dask cluster, for the pool in `worker_pool.py`.

Each thread of the cluster can host one `WorkerProcess`, as a child of its Dask worker. The Dask worker
cannot run the items itself: it would keep stale modules from an earlier command, and it could not
stop a run that never ends. The pool treats the child like a local worker, because a `RemoteWorker`
passes its messages on through a local pipe:

    pool --pipe-- relay thread --Dask tasks-- Dask worker --pipe-- child process

Dask holds the child as the result of a task, and drops that result when the client releases it or
disconnects. So the child ends even if this process is killed.

Only background threads wait for the cluster. Whatever goes wrong there reaches the pool as a `Reply`
with an error.
"""

import logging
import resource
import threading
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from simharness.support.child_process import socket_pair
from simharness.support.code_digests import InstalledCode
from simharness.support.errors import OperationalError, UsageError
from simharness.support.process_state import signals_blocked
from simharness.support.run_context.process_snapshots import NO_SNAPSHOTS
from simharness.support.safe_repr import text_of
from simharness.support.worker_process import NOTICE, Reply, WorkerEndedError, WorkerProcess, WorkerSetup

if TYPE_CHECKING:
    from distributed import Client, Future

_POLL_S: Final = 1
"""How often the client checks which Dask workers exist. It also limits how long a task waits for a
child, because Dask cannot interrupt a task."""
_CLOSE_S: Final = 5
"""How long `close` waits for the scheduler."""
_FILES_PER_THREAD: Final = 3
"""The open files that a `RemoteWorker` needs here: both ends of its pipe, and a connection to the scheduler."""
_OTHER_FILES: Final = 200
_SENT_VARIABLES: Final = (
    # Where programs, libraries and files are.
    *("PATH", "HOME", "TMPDIR", "LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "DYLD_FALLBACK_LIBRARY_PATH"),
    *("PYTHONHOME", "PYTHONPATH", "PYTHONUSERBASE", "PYTHONPYCACHEPREFIX"),
    # How file names are encoded.
    *("LANG", "LC_ALL", "LC_CTYPE", "PYTHONUTF8"),
    # Switches that the simulator reads.
    *("PYTHONBREAKPOINT", NO_SNAPSHOTS),
)
"""The only environment variables that may leave this machine, because others may hold secrets."""
_LOCAL_CLUSTER_OPTIONS: Final = {
    "processes": False,  # the threads only wait for their children
    "threads_per_worker": 1,
    "memory_limit": 0,
    "silence_logs": logging.CRITICAL,
    # A scheduler always serves HTTP. On its usual port, a second command would print a warning.
    "scheduler_kwargs": {"dashboard": False, "dashboard_address": "127.0.0.1:0"},
}


class Cluster:
    """The connection to a scheduler.

    Args:
        option: The command-line option that gave the address, for errors.
        address: The address of the scheduler. If it is empty, a cluster of `local_threads` starts in this process.
        outputs: The file or directory that the command writes. It may differ between machines.
        local_threads: See `address`.

    Raises:
        UsageError: If no scheduler answers at the address.
        OperationalError: If Dask is missing, or cannot start a cluster.
    """

    def __init__(self, option: str, address: str, outputs: Path, local_threads: int = 0) -> None:
        self._client = _connect(option, address, local_threads)
        self._is_remote = bool(address)
        self._outputs = outputs
        self._code: dict[WorkerSetup, InstalledCode] = {}
        self.failure: OperationalError | None = None
        """Set while the scheduler does not answer. The cluster has no threads then."""
        self.thread_counts = self._ask_for_thread_counts()
        """The threads of each live Dask worker, by address. A background thread replaces the mapping."""
        self._is_closed = threading.Event()
        threading.Thread(target=self._watch_workers, daemon=True).start()

    def start_worker(self, address: str, setup: WorkerSetup, environment: Mapping[str, str] | None) -> "RemoteWorker":
        """Start a child of a Dask worker, without waiting for it. Of `environment`, it gets only `_SENT_VARIABLES`."""
        if self._is_remote and setup not in self._code:
            self._code[setup] = InstalledCode.of_this_process(self._outputs)
        if environment is not None:
            environment = {name: environment[name] for name in _SENT_VARIABLES if name in environment}
        create_child = partial(_Child, setup._replace(is_remote=self._is_remote), environment, self._code.get(setup))
        _allow_open_files(_OTHER_FILES + _FILES_PER_THREAD * sum(self.thread_counts.values()))
        pipe, relay_end = (Connection(end.detach()) for end in socket_pair())
        threading.Thread(target=self._relay, args=(address, create_child, relay_end), daemon=True).start()
        return RemoteWorker(address, pipe)

    def close(self) -> None:
        """Disconnect, which ends all children."""
        self._is_closed.set()
        with suppress(Exception):  # the scheduler may be gone
            self._client.close(timeout=_CLOSE_S)

    def _ask_for_thread_counts(self) -> Mapping[str, int]:
        try:
            thread_counts = dict(self._client.nthreads())
        except Exception as error:  # noqa: BLE001  # Dask's exceptions have no common base class
            self.failure = _cluster_error(error)
            return {}
        self.failure = None
        return thread_counts

    def _watch_workers(self) -> None:
        while not self._is_closed.wait(_POLL_S):
            self.thread_counts = self._ask_for_thread_counts()

    def _relay(self, address: str, create_child: Callable[[], "_Child"], pipe: Connection) -> None:
        """Serve the other end of a `RemoteWorker`'s pipe. The last message is always an error."""
        with pipe, suppress(ConnectionError):  # the pool has closed its end
            try:
                self._pass_messages(address, create_child, pipe)
            except (WorkerEndedError, OperationalError) as error:
                pipe.send(Reply(error=error))
            except BaseException as error:  # noqa: BLE001  # includes Dask's `CancelledError`
                pipe.send(Reply(error=_cluster_error(error)))

    def _pass_messages(self, address: str, create_child: Callable[[], "_Child"], pipe: Connection) -> None:
        """Pass messages between the pipe and a new child. This ends only with an exception."""
        item: bytes | None = pipe.recv_bytes()
        submit = partial(self._client.submit, workers=[address], pure=False)
        child = submit(create_child)
        try:
            while True:
                message = self._result_of(submit(_exchange, child, item), address)
                if message is not None:
                    pipe.send_bytes(message)
                is_busy = message in (None, NOTICE)
                # While the child is busy, the pipe becomes readable only if the pool closes it.
                item = None if is_busy and not pipe.poll() else pipe.recv_bytes()
        finally:
            child.release()  # a traceback may keep this frame alive

    def _result_of(self, task: "Future", address: str) -> Any:
        """Wait for a task. If its Dask worker is lost, Dask alone would wait for ever for that address to return."""
        import asyncio  # noqa: PLC0415  # slow to import, and only Dask needs it

        from distributed import KilledWorker  # noqa: PLC0415  # an extra

        # The timeout of `task.result` would cancel a request that the client shares between all tasks, and break them all.
        gathering = self._client.gather(task, asynchronous=True)
        result = asyncio.run_coroutine_threadsafe(gathering, self._client.loop.asyncio_loop)
        with suppress(KilledWorker):
            while address in self.thread_counts:
                with suppress(TimeoutError):
                    result.exception(_POLL_S)  # this only waits, so a `TimeoutError` of Dask is not suppressed
                if result.done():
                    return result.result()
        task.release()  # this ends `gathering`
        raise WorkerEndedError("the worker is lost")


class RemoteWorker:
    """The pool's handle on a child of the Dask worker at `address`. It has the interface of `WorkerProcess`."""

    def __init__(self, address: str, pipe: Connection) -> None:
        self.address = address
        self.pipe = pipe

    def send(self, pickled: bytes) -> None:
        """Send the next item."""
        self.pipe.send_bytes(pickled)

    def answer(self) -> bytes:
        """Wait for the next message."""
        return self.pipe.recv_bytes()

    def end(self) -> None:
        """Release the child. Its Dask worker then stops it."""
        self.pipe.close()

    ask_to_end = await_end = end


def difference_error(name: str) -> OperationalError:
    """Return the error for a worker whose machine has another version of a file, a program or a package."""
    remedy = "Give the worker the same environment and project, under the same paths"
    return OperationalError(f"{name} differs from this machine. {remedy}")


def _cluster_error(error: BaseException) -> OperationalError:
    return OperationalError(
        "the cluster failed. Its scheduler and workers need this package, and the workers need this directory. "
        f"Dask says {type(error).__name__}: {text_of(error)}"
    )


def _connect(option: str, address: str, local_threads: int) -> "Client":
    try:
        from distributed import Client  # noqa: PLC0415  # slow to import, and an extra
    except ImportError:
        remedy = "pip install 'simharness[dask]' (in a clone: pip install -e '.[dask]')"
        raise OperationalError(f"{option} needs the extra `dask`: {remedy}") from None
    for name in ("distributed", "distributed.client"):  # the command reports its errors itself
        logging.getLogger(name).setLevel(logging.CRITICAL)
    try:
        if address:
            return Client(address, set_as_default=False)
        return Client(set_as_default=False, n_workers=local_threads, **_LOCAL_CLUSTER_OPTIONS)
    except (OSError, RuntimeError, TypeError, ValueError) as error:
        if address:
            raise UsageError(option, f"no scheduler answers at {address!r}: {error}") from None
        raise OperationalError(f"cannot start a Dask cluster: {error}") from None


def _allow_open_files(count: int) -> None:
    """Raise this process's limit on open files to `count`, if it is lower and the hard limit allows that."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < count:
        with suppress(ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (count, hard))


# The rest runs in a Dask worker.


class _Child:
    """Owns a worker process, and stops it when Dask drops this object. `code` is the client's, if that is another machine."""

    def __init__(self, setup: WorkerSetup, environment: Mapping[str, str] | None, code: InstalledCode | None) -> None:
        self._setup = setup
        self._environment = environment
        self._code = code
        self.process: WorkerProcess | None = None

    def send(self, item: bytes) -> None:
        """Send an item. First start the process, if this is the first item or the process died while it was idle."""
        if self.process is None or not self.process.is_alive:
            if self._code is not None and (differences := self._code.differences_here()):
                raise difference_error(differences[0])
            with signals_blocked():
                self.process = WorkerProcess(self._setup, self._environment)
            finalizer = weakref.finalize(self, _stop_in_background, self.process)
            finalizer.atexit = False  # no thread can start then, and `WorkerProcess` kills its process itself
        self.process.send(item)

    def __reduce__(self) -> tuple[Any, ...]:
        """Become None if Dask moves this object to disk or to another worker, since a process cannot move."""
        return type(None), ()


def _stop_in_background(process: WorkerProcess) -> None:
    """Let a process remove its files, without blocking the event loop of the Dask worker."""
    process.ask_to_end()
    threading.Thread(target=process.await_end, daemon=True).start()


def _exchange(child: _Child | None, item: bytes | None) -> bytes | None:
    """Send an item to the child, if there is one. Return the child's next message, or None if it has none yet."""
    if child is None:
        raise WorkerEndedError("Dask has stopped its process to free memory")
    if item is not None:
        child.send(item)
    if child.process is None:  # Dask has created the child again
        raise WorkerEndedError("the worker was restarted")
    return child.process.answer() if child.process.pipe.poll(_POLL_S) else None
