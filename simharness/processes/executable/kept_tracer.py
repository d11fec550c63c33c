"""Keep one tracer alive across successive child processes, to make repeated replays fast.

The tracer runs executables by forking them from *templates*, processes with preloaded libraries.
Starting the templates costs several times as much as a replay. We cannot keep the whole engine
alive, because it would hold stale project modules, but the tracer runs no project code.

Each child inherits one end of a socket pair, and writes a byte when it needs a tracer. The parent
then passes the other end to the tracer. This avoids a named socket that other users could reach.

Before accepting a connection, the tracer closes the templates whose files have changed. If its own
code has changed or its state is unknown, it exits and the parent starts a new tracer. If that fails
too, the child starts a tracer itself and reports the error.
"""

import os
import socket
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Final

from simharness.processes.executable.tracer_process import TracerProcess, connection_variable, pass_connection
from simharness.support.child_process import run_module, socket_pair
from simharness.support.errors import OutsideError, UnavailableError

_ACCEPT_TIMEOUT_S: Final = 10
"""How long the tracer may take to clean up after the previous child."""


class KeptTracer:
    """Runs child processes with one tracer, which starts when the first of them needs it."""

    def __init__(self) -> None:
        self._tracer: TracerProcess | None = None

    def run_module(
        self, *words: str, scratch: str, wait: Callable[[], None], environment: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[bytes]:
        """Run `python -m words...`, as `child_process.run_module` does."""
        parent_end, child_end = socket_pair()

        def serve_and_wait() -> None:
            """Connect the child to the tracer if it has asked. This is polled while the child runs."""
            is_handed_over = parent_end.fileno() < 0
            with suppress(BlockingIOError):
                if not is_handed_over and parent_end.recv(1, socket.MSG_DONTWAIT):
                    with closing(parent_end):  # otherwise the child would not see EOF when the tracer exits
                        self._connect(parent_end)
            wait()

        with closing(parent_end), closing(child_end):
            variables = {**(environment or {}), connection_variable(os.getpid()): str(child_end.fileno())}
            return run_module(
                *words, scratch=scratch, environment=variables, wait=serve_and_wait, pass_fds=[child_end.fileno()]
            )

    def close(self) -> None:
        """End the tracer, and remove its files."""
        if self._tracer is not None:
            self._tracer.stop()

    def _connect(self, connection: socket.SocketType) -> None:
        if self._tracer is None or not _hand_over(self._tracer, connection):
            with suppress(UnavailableError, OutsideError):
                self._tracer = TracerProcess(kept_since_ns=time.time_ns())
                _hand_over(self._tracer, connection)


def _hand_over(tracer: TracerProcess, connection: socket.SocketType) -> bool:
    """Pass a connection to a tracer, and return whether it accepted. A tracer that does not is killed."""
    with suppress(OSError):
        tracer.connection.settimeout(_ACCEPT_TIMEOUT_S)
        pass_connection(tracer.connection, connection)
        if tracer.connection.recv(1):
            return True
    tracer.process.kill()
    tracer.stop()
    return False
