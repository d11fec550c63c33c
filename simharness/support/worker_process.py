"""A worker process that applies one function to each item that it receives.

The parent holds a `WorkerProcess`, and the child runs `serve`. They exchange pickles over a socket:
first the `WorkerSetup`, and then one `Reply` for each item. The function may call `send_notice`
before it returns. The worker is a fresh interpreter, and never outlives its parent, even if the parent
is killed with SIGKILL.
"""

import os
import pickle
import signal
import subprocess
import sys
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from functools import cache
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from simharness.support.child_process import ChildProcess, socket_pair
from simharness.support.process_state import collect_rarely
from simharness.support.run_context.machine_inputs import MachineInput, collecting_inputs
from simharness.support.stale_bytecode import ignore_stale_bytecode

ENDS_A_WORKER: Final = (signal.SIGTERM, signal.SIGHUP)
"""The signals that end a worker. Ctrl-C does not: only the parent handles it."""
HASH_SEED: Final = "PYTHONHASHSEED"
NOTICE: Final = b""
"""The message of `send_notice`. No pickle is empty."""

_CLEANUP_S: Final = 5
"""How long a worker may take to stop its processes and remove its files before it is killed."""
_WORKER_CODE: Final = f"import sys; sys.path[:0] = sys.argv[1:]; from {__name__} import serve; serve()"
_INITIAL_SYS_PATH: Final = tuple(sys.path)
_PIPE_TO_PARENT: Final[ContextVar[Connection]] = ContextVar("simharness_pipe_to_parent")


class WorkerSetup(NamedTuple):
    """Everything that is needed to start a worker."""

    function: bytes
    """The pickled function. Only the worker unpickles it and imports the modules involved."""
    argv: Sequence[str]
    """The value of `sys.argv`."""
    folder: str
    """The working directory."""
    arguments: Sequence[str]
    """The interpreter's command line: its options, the code to run, and the module search path."""
    hash_seed: str
    """The value of `PYTHONHASHSEED`. The workers of a cluster do not inherit the environment of the command."""
    is_remote: bool = False
    """Whether the worker runs on another machine, and must report `Reply.input_digests`."""

    @classmethod
    def of(cls, function: Callable[[Any], object]) -> Self:
        """Describe a worker that mirrors this process, and calls `function` for each item."""
        folder = str(Path.cwd())
        # Leave out the working directory if loading a user's module has added it. While the worker
        # starts up, a file there such as random.py would shadow the standard module.
        path = [entry for entry in sys.path if entry != folder or entry in _INITIAL_SYS_PATH]
        options = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]  # noqa: SLF001  # as multiprocessing does
        arguments = (*options, "-c", _WORKER_CODE, *path)
        return cls(pickle.dumps(function), tuple(sys.argv), folder, arguments, os.environ.get(HASH_SEED, ""))


class Reply(NamedTuple):
    """A worker's last message about an item."""

    value: Any = None
    error: BaseException | None = None
    """If this is set, there is no value."""
    input_digests: Mapping[MachineInput, str] = {}
    """The files and programs that the function has used. It is empty unless the worker is remote."""


class WorkerEndedError(Exception):
    """A worker died unexpectedly. `exit_code` is negative for a signal, and None if it is not known."""

    def __init__(self, reason: str, exit_code: int | None = None) -> None:
        super().__init__(reason)
        self.exit_code = exit_code


class WorkerProcess:
    """The parent's handle on a worker.

    Create it inside `signals_blocked`, so that the worker never sees Ctrl-C. Call `send` and then
    `answer` for each item. To stop gracefully, call `ask_to_end` and then `await_end`. Calling `end`
    or dropping this object kills the worker immediately.
    """

    address: Final = "this machine"

    def __init__(self, setup: WorkerSetup, environment: Mapping[str, str] | None = None) -> None:
        # The worker prints to our standard error, because standard output is for the command's results.
        output = subprocess.DEVNULL if sys.__stderr__ is None else 2
        self.pipe, worker_end = (Connection(end.detach()) for end in socket_pair())
        with worker_end:
            self._process = ChildProcess(
                [sys.executable, *setup.arguments],
                cwd=setup.folder,
                env={**(os.environ if environment is None else environment), HASH_SEED: setup.hash_seed},
                stdin=worker_end.fileno(),
                stdout=output,
                stderr=output,
            )
        self.end = weakref.finalize(self, _kill_worker, self._process, self.pipe)
        """Kills the process at once, and those that it has started."""
        self.send(pickle.dumps(setup))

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
        """Wait for the next message: `NOTICE`, or the pickled `Reply`.

        Raises:
            WorkerEndedError: If the process has ended.
        """
        try:
            return self.pipe.recv_bytes()
        except (EOFError, ConnectionError):
            exit_code = self._process.wait()
            raise WorkerEndedError(f"its process has ended with exit code {exit_code}", exit_code) from None


def result_of(message: bytes) -> Any:
    """Return the value in a pickled `Reply`, or raise its error."""
    reply: Reply = pickle.loads(message)  # noqa: S301  # a worker of this command wrote it
    if reply.error is not None:
        raise reply.error
    return reply.value


def _kill_worker(process: ChildProcess, pipe: Connection) -> None:
    process.kill()
    pipe.close()


def send_notice() -> None:
    """In a worker, send `NOTICE` ahead of the item's result. The parent reads it with an extra call of `answer`."""
    _PIPE_TO_PARENT.get().send_bytes(NOTICE)


def serve() -> None:
    """Run a worker: answer the items on standard input, which is a socket, until it is closed."""
    # Move the socket away from standard input, so that user code cannot read from it.
    pipe = Connection(os.dup(0))
    _PIPE_TO_PARENT.set(pipe)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.register_at_fork(after_in_child=pipe.close)  # else the parent would not notice that this process has ended
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS_A_WORKER)
    collect_rarely()
    ignore_stale_bytecode()

    # Load lazily, so that an error becomes the reply to an item.
    load_function = cache(pickle.loads)  # the parent wrote it
    with suppress(EOFError, ConnectionError, KeyboardInterrupt):
        setup: WorkerSetup = pipe.recv()
        sys.argv = list(setup.argv)
        while item := pipe.recv_bytes():
            try:
                function = load_function(setup.function)
                with collecting_inputs() if setup.is_remote else nullcontext(()) as inputs:
                    value = function(pickle.loads(item))  # noqa: S301  # the parent wrote it
                pipe.send(Reply(value, input_digests={used: used.digest() for used in dict.fromkeys(inputs)}))
            except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001  # the parent handles it
                pipe.send(Reply(error=error))
