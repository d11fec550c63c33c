"""A new Python process that calls one function for each item that it is sent. It ends with its parent, even after SIGKILL."""

import os
import pickle
import signal
import subprocess
import sys
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from threading import Thread
from typing import Any, Final, NamedTuple, Self

from simharness.core.errors import InputError
from simharness.core.garbage_collection import collect_rarely

ENDING: Final = (signal.SIGTERM, signal.SIGHUP)
"""The signals that end a worker. Ctrl-C does not: only the parent handles it."""

_MAIN: Final = f"import sys; sys.path[:0] = sys.argv[3:]; from {__name__} import serve; serve(*map(int, sys.argv[1:3]))"


class Work(NamedTuple):
    """The part that all items of a worker share. Only the worker unpickles the functions, so only it imports their modules."""

    functions: bytes
    folder: str
    search_path: Sequence[str]

    @classmethod
    def of(cls, function: Callable[[Any], object], start: Callable[[], object] = int) -> Self:
        """Return the work of calling `start` and then `function` for each item, with this directory and these modules."""
        return cls(pickle.dumps((function, start)), str(Path.cwd()), tuple(sys.path))


class WorkerEndedError(Exception):
    """A worker has ended by itself. The argument is its exit code, or minus the number of the signal."""


class WorkerProcess:
    """The parent's side of a worker. Start it while signals are blocked. Dropping this object ends the process too."""

    def __init__(self, work: Work) -> None:
        self.pipe, theirs = Pipe()
        parent_alive, held = Pipe(duplex=False)
        with theirs, parent_alive:
            numbers = theirs.fileno(), parent_alive.fileno()
            options = ["-O"] * sys.flags.optimize
            self._process = subprocess.Popen(  # noqa: S603  # this interpreter
                [sys.executable, *options, "-c", _MAIN, *map(str, numbers), *work.search_path],
                cwd=work.folder,
                stdin=subprocess.DEVNULL,
                pass_fds=numbers,
            )
        self.end = weakref.finalize(self, _end, self._process, self.pipe, held)
        """Kills the process at once."""
        self.send(work.functions)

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
    found = pickle.loads(answer)  # noqa: S301  # a worker of this command wrote it
    if isinstance(found, Exception):
        raise found
    return found


def lost(item: object, how: str) -> InputError:
    """Return the error for an item whose process has ended. It names the seed, if the item has one."""
    run = f"the run of seed {item.seed}" if hasattr(item, "seed") else "one of its runs"
    return InputError(file="(system)", field="(processes)", rule=f"a worker process ended by itself, {how}, in {run}")


def _end(process: subprocess.Popen[bytes], *pipes: Connection) -> None:
    process.kill()
    process.wait()
    for pipe in pipes:
        pipe.close()


def serve(pipe_number: int, parent_alive: int) -> None:
    """Run a worker: answer items until the pipe is closed."""
    Thread(target=_end_with_parent, args=(parent_alive,), daemon=True).start()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDING)
    with suppress(OSError):
        os.dup2(2, 1)  # standard output belongs to the command (ruling C9)
    os.set_inheritable(pipe_number, False)  # noqa: FBT003
    collect_rarely()
    pipe = Connection(pipe_number)

    @cache  # if it raises, it is called again for the next item
    def started(functions: bytes) -> Any:
        function, start = pickle.loads(functions)  # noqa: S301  # the parent wrote it
        start()
        return function

    with suppress(EOFError, ConnectionError):
        functions = pipe.recv_bytes()
        while item := pipe.recv_bytes():
            try:
                pipe.send(started(functions)(pickle.loads(item)))  # noqa: S301
            except Exception as error:  # noqa: BLE001  # the parent raises it
                pipe.send(error)


def _end_with_parent(parent_alive: int) -> None:
    """Wait until the parent ends, which closes a pipe that only it holds open; then end at once."""
    os.read(parent_alive, 1)
    os._exit(1)
