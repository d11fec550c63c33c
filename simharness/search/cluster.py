"""Worker processes on a Dask cluster, for `pytest --sim-dask`.

Each thread of the cluster can host one `WorkerProcess`, as a child of its Dask worker. The child
lives through many jobs, so it keeps its process snapshots. The pool in `workers.py` treats it like a
local worker, because a `RemoteWorker` passes its messages on through a local pipe:

    pool --pipe-- relay thread --Dask tasks-- Dask worker --pipe-- child process

Dask holds the child as the result of a task, and drops that result when the client releases it or
disconnects. So the child ends even if pytest is killed.

The environment may hold secrets, so the child gets only `_SENT_VARIABLES`. That is enough, because a
job runs the user's code only in simulated peers, which take their variables from the scenario.

Only background threads wait for the cluster. Whatever goes wrong there looks to the pool like a
worker that has died, and the pool then runs the job itself.
"""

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
from simharness.support.dask_client import connect
from simharness.support.errors import OperationalError
from simharness.support.process_state import signals_blocked
from simharness.support.run_context.machine_inputs import MachineInput
from simharness.support.run_context.process_snapshots import NO_SNAPSHOTS
from simharness.support.safe_repr import text_of
from simharness.support.worker_process import NOTICE, WorkerEndedError, WorkerProcess, WorkerSetup

if TYPE_CHECKING:
    from distributed import Future

_POLL_S: Final = 1
"""How often the client checks which Dask workers exist. It also limits how long a task waits for a
child, because Dask cannot interrupt a task."""
_CLOSE_S: Final = 5
"""How long `close` waits for the scheduler."""
_SENT_VARIABLES: Final = (
    # Where programs, libraries and files are.
    *("PATH", "HOME", "TMPDIR", "LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "DYLD_FALLBACK_LIBRARY_PATH"),
    *("PYTHONHOME", "PYTHONPATH", "PYTHONUSERBASE", "PYTHONPYCACHEPREFIX"),
    # How file names are encoded.
    *("LANG", "LC_ALL", "LC_CTYPE", "PYTHONUTF8"),
    # Switches that the simulator reads.
    *("PYTHONBREAKPOINT", NO_SNAPSHOTS),
)
"""The environment variables that a job depends on. `WorkerSetup` carries the hash seed and Python's options."""


class Cluster:
    """The connection to a scheduler, and the threads of its workers that host no child yet.

    Call `count_new_threads` from time to time, and `start_worker` while `has_free_thread` is true.
    The thread of a lost worker is never free again. A Dask worker that is restarted has a new
    address, so its threads are new.

    Args:
        address: The address of the scheduler.
        outputs: The output directory of the session. It may differ between machines.
        warn: Tells the user that the search has fewer workers than expected.

    Raises:
        UsageError: If no scheduler answers at the address.
        OperationalError: If Dask is missing.
    """

    def __init__(self, address: str, outputs: Path, warn: Callable[[str], None]) -> None:
        self._client = connect("--sim-dask", address, set_as_default=False)
        self._outputs = outputs
        self._warn = warn
        self._warnings: set[str] = set()
        self._thread_counts: Mapping[str, int] = self._ask_for_thread_counts()
        """The threads of each live Dask worker, by address. A background thread replaces the mapping."""
        self._counted_addresses: set[str] = set()
        self._free_threads: list[str] = []
        """The address of the Dask worker of each free thread."""
        self._code: dict[WorkerSetup, InstalledCode] = {}
        self._is_closed = threading.Event()
        threading.Thread(target=self._watch_workers, daemon=True).start()

    @property
    def has_free_thread(self) -> bool:
        """Whether `start_worker` may be called."""
        return bool(self._free_threads)

    def count_new_threads(self) -> int:
        """Return how many threads have joined the cluster since the last call. They are free from now on."""
        thread_counts = self._thread_counts
        if not thread_counts:
            self._warn_once("the cluster has no workers. The search runs on this machine until some join")
        free_before = len(self._free_threads)
        for address, count in thread_counts.items():
            if address not in self._counted_addresses:
                self._counted_addresses.add(address)
                self._free_threads += [address] * count
        return len(self._free_threads) - free_before

    def start_worker(self, setup: WorkerSetup, environment: Mapping[str, str]) -> "RemoteWorker":
        """Start a child on a free thread, without waiting for it."""
        if setup not in self._code:
            self._code[setup] = InstalledCode.of_this_process(self._outputs)
        address = self._free_threads.pop()
        sent_environment = {name: environment[name] for name in _SENT_VARIABLES if name in environment}
        start = partial(_Child, setup, sent_environment, self._code[setup])
        return RemoteWorker(
            partial(self._relay, address, start),
            on_loss=lambda reason: self._warn_once(f"{address}: {reason}. Its examples run elsewhere"),
            on_release=partial(self._free_threads.append, address),
        )

    def close(self) -> None:
        """Disconnect, which ends all children."""
        self._is_closed.set()
        with suppress(Exception):  # the scheduler may be gone
            self._client.close(timeout=_CLOSE_S)

    def _warn_once(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            self._warn(f"--sim-dask: {text}")

    def _ask_for_thread_counts(self) -> Mapping[str, int]:
        with suppress(Exception):  # Dask's exceptions have no common base class
            return dict(self._client.nthreads())
        return {}

    def _watch_workers(self) -> None:
        while not self._is_closed.wait(_POLL_S):
            self._thread_counts = self._ask_for_thread_counts()

    def _relay(self, address: str, start: Callable[[], "_Child"], pipe: Connection) -> None:
        """Start a child, and pass messages between it and the pipe. This ends only with an exception."""
        submit = partial(self._client.submit, workers=[address], pure=False)
        child = submit(start)
        while True:
            item: bytes | None = pipe.recv_bytes()
            is_answered = False
            while not is_answered:
                message = self._result_of(submit(_exchange, child, item), address)
                item = None
                if message is not None:
                    pipe.send_bytes(message)
                    is_answered = message != NOTICE

    def _result_of(self, task: "Future", address: str) -> Any:
        """Wait for a task. If its Dask worker is lost, Dask alone would wait for ever for that address to return."""
        while address in self._thread_counts:
            with suppress(TimeoutError):
                return task.result(_POLL_S)
        raise OperationalError("the worker is lost")


class RemoteWorker:
    """The pool's handle on a child in the cluster. It has the interface of `WorkerProcess`.

    Args:
        relay: Serves the other end of `pipe`, in a thread of its own.
        on_loss: Called by `end`, with the reason.
        on_release: Called by `ask_to_end`.
    """

    def __init__(
        self, relay: Callable[[Connection], None], on_loss: Callable[[str], None], on_release: Callable[[], None]
    ) -> None:
        self.pipe, relay_end = (Connection(end.detach()) for end in socket_pair())
        self._on_loss = on_loss
        self._on_release = on_release
        self._loss_reason = "its process has failed"
        threading.Thread(target=self._run_relay, args=(relay, relay_end), daemon=True).start()

    def send(self, pickled: bytes) -> None:
        """Send the next item. If the worker is lost, `answer` says so."""
        with suppress(ConnectionError):
            self.pipe.send_bytes(pickled)

    def answer(self) -> bytes:
        """Wait for the next message of the child.

        Raises:
            WorkerEndedError: If the worker is lost.
        """
        try:
            return self.pipe.recv_bytes()
        except (EOFError, ConnectionError):
            raise WorkerEndedError(None) from None

    def check_inputs(self, digests: Mapping[MachineInput, str]) -> bool:
        """Return whether this machine has the same inputs as a job of the child. If not, `end` must follow."""
        for used, digest in digests.items():
            if used.digest() != digest:
                self._loss_reason = _describe_difference(used.name)
                return False
        return True

    def end(self) -> None:
        """Give up a worker that has failed."""
        self._on_loss(self._loss_reason)  # closing the pipe makes the relay overwrite the reason
        self.pipe.close()

    def ask_to_end(self) -> None:
        """Release the child, and free its thread for another one."""
        self.pipe.close()
        self._on_release()

    def await_end(self) -> None:
        """Return at once, because the Dask worker waits for its child."""

    def _run_relay(self, relay: Callable[[Connection], None], pipe: Connection) -> None:
        with pipe:
            try:
                relay(pipe)
            except OperationalError as error:
                self._loss_reason = str(error)
            except BaseException as error:  # noqa: BLE001  # includes Dask's `CancelledError`
                self._loss_reason = f"Dask says {type(error).__name__}: {text_of(error)}"


def _describe_difference(name: str) -> str:
    return f"{name} differs from this machine. Give the worker the same environment and project, under the same paths"


# The rest runs in a Dask worker.


class _Child:
    """Owns a worker process, and stops it when Dask drops this object.

    Raises:
        OperationalError: If this machine has other code than the client's.
    """

    def __init__(self, setup: WorkerSetup, environment: Mapping[str, str], code: InstalledCode) -> None:
        if differences := code.differences_here():
            raise OperationalError(_describe_difference(differences[0]))
        with signals_blocked():
            self.process = WorkerProcess(setup, environment)
        finalizer = weakref.finalize(self, _stop_in_background, self.process)
        finalizer.atexit = False  # no thread can start then, and `WorkerProcess` kills its process itself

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
        raise OperationalError("Dask has stopped its process to free memory")
    process = child.process
    if item is not None:
        process.send(item)
    if not process.pipe.poll(_POLL_S):
        return None
    try:
        return process.answer()
    except WorkerEndedError as ended:
        raise OperationalError(f"its process has ended with exit code {ended.args[0]}") from None
