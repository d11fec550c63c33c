"""A new Python process that calls one function for each item that it is sent. It ends with its parent, even after SIGKILL."""

import os
import pickle
import signal
import subprocess
import sys
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from simharness.support.child_process import ChildProcess, socket_pair
from simharness.support.errors import OutsideError
from simharness.support.process_state import collect_rarely

ENDS_A_WORKER: Final = (signal.SIGTERM, signal.SIGHUP)
"""The signals that end a worker. Ctrl-C does not: only the parent handles it."""
HASH_SEED: Final = "PYTHONHASHSEED"

_CLEANUP_S: Final = 5
"""How long a worker may take to end its processes and remove its files. After that they do so by themselves."""
_MAIN: Final = f"import sys; sys.path[:0] = sys.argv[1:]; from {__name__} import serve; serve()"
_FIRST_PATH: Final = tuple(sys.path)


class WorkerSetup(NamedTuple):
    """The part that all items of a worker share. Only the worker unpickles the functions, so only it imports their modules."""

    functions: bytes
    folder: str
    arguments: Sequence[str]
    """Those of the interpreter: its options, its code, and the search path for modules."""
    hash_seed: str
    """The value of `PYTHONHASHSEED`. The workers of a cluster do not inherit the environment of the command."""

    @classmethod
    def of(cls, function: Callable[[Any], object], start: Callable[[], object] = int) -> Self:
        """Return the setup for calling `start` and then `function` for each item, as this process would."""
        folder = str(Path.cwd())
        # Loading a user's module puts this directory first. Done earlier, a file such as random.py would hide a standard module.
        path = [entry for entry in sys.path if entry != folder or entry in _FIRST_PATH]
        options = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]  # noqa: SLF001  # as multiprocessing does
        functions = pickle.dumps((function, start, sys.argv))
        return cls(functions, folder, (*options, "-c", _MAIN, *path), os.environ.get(HASH_SEED, ""))


class WorkerEndedError(Exception):
    """A worker has ended by itself. The first argument is its exit code, or minus the number of the signal."""


class WorkerProcess:
    """The parent's side of a worker. Start it while signals are blocked. Dropping this object ends the process too."""

    def __init__(self, setup: WorkerSetup, environment: Mapping[str, str] | None = None) -> None:
        output = subprocess.DEVNULL if sys.__stderr__ is None else 2  # standard output is the command's (ruling C9)
        self.pipe, theirs = (Connection(end.detach()) for end in socket_pair())
        with theirs:
            self._process = ChildProcess(
                [sys.executable, *setup.arguments],
                cwd=setup.folder,
                env={**(environment or os.environ), HASH_SEED: setup.hash_seed},
                stdin=theirs.fileno(),
                stdout=output,
                stderr=output,
            )
        self.end = weakref.finalize(self, _end, self._process, self.pipe)
        """Kills the process at once, and those that it has started."""
        self.send(setup.functions)

    @property
    def is_alive(self) -> bool:
        """Whether the process runs."""
        return self._process.poll() is None

    def ask_to_end(self) -> None:
        """Send SIGTERM and close the input. `await_end` must follow."""
        self._process.terminate()
        self.pipe.close()

    def await_end(self) -> None:
        """Give the process some seconds to clean up, then kill it."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(_CLEANUP_S)
        self.end()

    def send(self, pickled: bytes) -> None:
        """Send the next item. If the process has ended, `answer` says so."""
        with suppress(ConnectionError):
            self.pipe.send_bytes(pickled)

    def answer(self) -> bytes:
        """Wait for the pickled result of the item, or the exception that it has raised.

        Raises:
            WorkerEndedError: If the process has ended.
        """
        try:
            return self.pipe.recv_bytes()
        except (EOFError, ConnectionError):
            raise WorkerEndedError(self._process.wait()) from None


def result_of(answer: bytes) -> Any:
    """Return the result in an answer, or raise its exception."""
    result = pickle.loads(answer)  # noqa: S301  # a worker of this command wrote it
    if isinstance(result, BaseException):
        raise result
    return result


def lost_worker_error(item: object, how: str) -> OutsideError:
    """Return the error for an item whose process has ended. It names the item by its `str`, such as `seed 9`."""
    return OutsideError(f"a worker process ended by itself, {how}, in the run of {item}")


def _end(process: ChildProcess, pipe: Connection) -> None:
    process.kill()
    pipe.close()


def serve() -> None:
    """Run a worker: answer the items on standard input, which is a socket, until it is closed."""
    pipe = Connection(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.register_at_fork(after_in_child=pipe.close)  # else the parent would not notice that this process has ended
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS_A_WORKER)
    collect_rarely()

    @cache  # if it raises, it is called again for the next item
    def started(functions: bytes) -> Any:
        function, start, sys.argv = pickle.loads(functions)  # noqa: S301  # the parent wrote it
        start()
        return function

    with suppress(EOFError, ConnectionError, KeyboardInterrupt):
        functions = pipe.recv_bytes()
        while item := pipe.recv_bytes():
            try:
                pipe.send(started(functions)(pickle.loads(item)))  # noqa: S301  # the parent wrote it
            except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001  # the parent raises it
                pipe.send(error)
