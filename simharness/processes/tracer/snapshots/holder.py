"""The processes of the tracer that hold a snapshot or run a branch. Each is a `fork` of the one before.

    tracer -> holder of a snapshot -> branch -> holder of a later snapshot -> branch ...

Each is killed when its parent ends. So each waits for its children before it ends in order.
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
    """Call a function in a copy of this process, which ends with it. Return the id of the copy."""
    parent = os.getpid()
    if pid := os.fork():
        return pid
    try:
        system_call("prctl", PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() == parent:  # else it has ended before that call
            function()
    except DisconnectedError:
        pass
    except BaseException:  # noqa: BLE001  # the copy must not return into the code of its parent
        traceback.print_exc()
    finally:
        os._exit(0)


def receive_connection(descriptor: int) -> int:
    """Return the descriptor of a new connection that the engine passes over this one.

    Raises:
        DisconnectedError: If the engine has closed this one.
    """
    with socket.socket(fileno=os.dup(descriptor)) as connection, suppress(ConnectionResetError):
        if descriptors := socket.recv_fds(connection, 1, 1)[1]:
            return descriptors[0]
    raise DisconnectedError


def wait_for_children() -> None:
    """Wait until all holders and branches below this process have ended. Unlike guests, they are in its process group."""
    with suppress(ChildProcessError):
        while True:
            os.waitpid(0, 0)
