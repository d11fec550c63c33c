"""How traced Python code talks to the tracer, and the script that starts other executables.

Each peer's first process is forked from a *template*, a Python process that has called
`enter_machine`. The template stays in that function's `fork` forever. The tracer repeats the call
for each peer, and only the child continues.

Run as a script, this file is a template whose children `exec` the peer's command. It therefore
imports nothing from simharness. `guest/template.py` is the template for Python commands.
"""

import ctypes
import json
import os
import signal
import sys
from typing import Any, NamedTuple

REQUEST_CALL = 1_000
"""No kernel has a system call with this number. The tracer answers it."""
LIBC = ctypes.PyDLL(None)
_INITIAL_BUFFER_BYTES = 4096
CALL_GUEST = 63
"""The real-time signal by which the tracer makes a Python command run code of `tracer/guest/`."""
INTERRUPT_GUEST = 62
"""The signal that inspects a waiting main thread. Its handler runs even if C code retries the call."""
DUMP_GUEST = 61
"""The signal on which `faulthandler` writes the stack of a thread.

It needs no GIL, and also works inside C code.
"""
DUMP_ALL_THREADS = 60
"""Likewise for the stacks of all threads. The process then continues."""


class ThreadState(NamedTuple):
    """How a thread of a Python process waits. The request `thread_states` returns these."""

    ident: int
    is_blocked: bool
    """Whether it waits without a timeout."""
    waits_in_process: bool
    """Whether it waits for a futex that no other process can reach."""


def request(name: str, *arguments: object) -> Any:
    """Call a function in the tracer, passing the arguments and the result as JSON.

    `tracer/python_guests.py` dispatches on `name`. If the answer does not fit the buffer, the
    request is repeated, so a request with a long answer must be idempotent.
    """
    message = json.dumps([name, *arguments]).encode()
    size = _INITIAL_BUFFER_BYTES
    while True:
        buffer = ctypes.create_string_buffer(message, max(size, len(message)))
        size = LIBC.syscall(REQUEST_CALL, buffer, ctypes.c_long(len(message)), ctypes.c_long(len(buffer)))
        if size <= len(buffer):
            return json.loads(buffer.raw[:size])


def enter_machine() -> Any:
    """Become a template. Return only in each forked peer, with that peer's settings."""
    request("ready")
    os.fork()
    start = request("start")
    os.chdir(start["working_directory"])
    if start["is_exec"]:  # it continues a process of the peer, see `warm_exec.py`
        return start
    os.setsid()
    # Reopen the standard streams, or all peers would share their file status flags.
    for descriptor in (0, 1, 2):
        reopened = os.open(f"/dev/fd/{descriptor}", os.O_WRONLY if descriptor else os.O_RDONLY)
        os.dup2(reopened, descriptor)
        os.close(reopened)
    if start["sidecar"]:
        _tag, command, env = start["sidecar"]  # a serialised `Sidecar`
        # Signals to the program's group must miss the sidecar. The Python of conda lacks `setsid=True`.
        request("detach_sidecar", os.posix_spawn(command[0], command, env, setpgroup=0))
    return start


def main() -> None:
    """Replace each copy of this template by the command of its peer."""
    start = enter_machine()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execve(start["program"], start["command"], start["env"])  # noqa: S606  # the command of the scenario
    except OSError as error:
        sys.stderr.write(f"cannot run {start['program']}: {error.strerror}\n")
        os._exit(127)


if __name__ == "__main__":
    main()
