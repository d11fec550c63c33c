"""Fork the tracer to hold a snapshot or to run from one.

A *holder* is a fork of the tracer that preserves its state at the time of a snapshot. For each run
from the snapshot, the holder forks a *branch*, which may take snapshots of its own:

    tracer -> holder -> branch -> holder of a later snapshot -> branch ...

Each process is killed when its parent exits, so call `wait_for_children` before a clean exit.
"""

import os
import signal
import socket
import traceback
from collections.abc import Callable
from contextlib import suppress

from simharness.processes.shared.process_protocol import DisconnectedError
from simharness.processes.tracer.abi.prctl import PR_SET_PDEATHSIG
from simharness.processes.tracer.ptrace import system_call


def run_in_child(function: Callable[[], None]) -> int:
    """Fork a child that calls `function` and then exits. Return the child's pid."""
    parent = os.getpid()
    if pid := os.fork():
        return pid
    try:
        system_call("prctl", PR_SET_PDEATHSIG, signal.SIGKILL)
        # If the parent exited before the `prctl`, the signal will never come.
        if os.getppid() == parent:
            function()
    except DisconnectedError:
        pass
    except BaseException:  # noqa: BLE001  # the copy must not return into the code of its parent
        traceback.print_exc()
    finally:
        os._exit(0)


def receive_connection(descriptor: int) -> int:
    """Receive a new connection that the engine sends over a Unix socket, and return its descriptor.

    Raises:
        DisconnectedError: If the engine has closed the socket.
    """
    with socket.socket(fileno=os.dup(descriptor)) as connection, suppress(ConnectionResetError):
        _data, descriptors, _flags, _address = socket.recv_fds(connection, bufsize=1, maxfds=1)
        if descriptors:
            return descriptors[0]
    raise DisconnectedError


def wait_for_children() -> None:
    """Wait for the holders and branches that this process has forked."""
    with suppress(ChildProcessError):
        while True:
            # Pid 0 selects our own process group, which excludes the programs under test.
            os.waitpid(0, 0)
