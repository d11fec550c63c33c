"""A tracer that serves one child process after another, so that its templates start only once.

Starting the templates costs several times as much as a replay. An engine that stayed would keep them too, but also the old modules
of the project. So only the tracer stays, which runs none of that code. Each child inherits one end of a socket pair, and writes a
byte when it needs a tracer. The parent then passes the other end on. No socket has a name that another user could connect to.

Before it accepts a connection, the tracer closes each template whose files have changed. It ends instead if its own code has
changed or its state is unknown, and the parent starts another. If that fails too, the child starts its own and reports the error.
"""

import os
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from simharness.processes.executable.tracer_process import TracerProcess, connection_variable, pass_connection
from simharness.support.child_process import run_module, socket_pair
from simharness.support.errors import OutsideError, UnavailableError

_ACCEPT_S: Final = 10
"""How long the tracer may take to clean up after the previous child."""


class KeptTracer:
    """Runs child processes with one tracer, which starts when the first of them needs it."""

    def __init__(self) -> None:
        self._tracer: TracerProcess | None = None

    def run_module(self, *words: str, scratch: str, wait: Callable[[], None]) -> subprocess.CompletedProcess[bytes]:
        """Run `python -m words...`, as `child_process.run_module` does."""
        ours, theirs = socket_pair()

        def serve_and_wait() -> None:
            with suppress(BlockingIOError):
                if ours.fileno() >= 0 and ours.recv(1, socket.MSG_DONTWAIT):
                    with closing(ours):  # else the child would miss the end of the tracer
                        self._connect(ours)
            wait()

        with closing(ours), closing(theirs):
            variables = {connection_variable(os.getpid()): str(theirs.fileno())}
            return run_module(
                *words, scratch=scratch, environment=variables, wait=serve_and_wait, pass_fds=[theirs.fileno()]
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
    """Pass a connection to a tracer, and tell whether it accepts. If not, end it."""
    with suppress(OSError):
        tracer.connection.settimeout(_ACCEPT_S)
        pass_connection(tracer.connection, connection)
        if tracer.connection.recv(1):
            return True
    tracer.process.kill()
    tracer.stop()
    return False
