"""The code of a template. It runs under the tracer, as a script, and imports nothing of the simulator that it does not need.

The template stops for good in its `fork`. The tracer repeats that call for each peer, so only the child's side is ever run.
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
_CAPACITY = 4096
CALL_GUEST = 63
"""The real-time signal by which the tracer makes a Python command run code of `tracer/guest/`."""
INTERRUPT_GUEST = 62
"""The signal for an inspection of a main thread that waits. Its handler runs also if C code repeats the call."""
DUMP_GUEST = 61
"""The signal on which `faulthandler` writes the stack of a thread. It needs no GIL, and also works inside C code."""


class ThreadState(NamedTuple):
    """How a thread of a Python process waits. The request `thread_states` returns these."""

    ident: int
    is_blocked: bool
    """Whether it waits without a timeout."""
    waits_in_process: bool
    """Whether it waits for a futex that no other process can reach."""


def request(name: str, *arguments: object) -> Any:
    """Call a function of `machine.py` in the tracer. One with a long answer is called twice."""
    message, size = json.dumps([name, *arguments]).encode(), _CAPACITY
    while True:
        buffer = ctypes.create_string_buffer(message, max(size, len(message)))
        size = LIBC.syscall(REQUEST_CALL, buffer, ctypes.c_long(len(message)), ctypes.c_long(len(buffer)))
        if size <= len(buffer):
            return json.loads(buffer.raw[:size])


def enter_machine() -> Any:
    """Become a template. Return in each copy, which is the first process of a peer, with the description of its start."""
    request("ready")
    os.fork()
    start = request("start")
    os.setsid()
    os.chdir(start["working_directory"])
    for descriptor in (0, 1, 2):  # else all peers would share the flags of these files
        own = os.open(f"/dev/fd/{descriptor}", os.O_WRONLY if descriptor else os.O_RDONLY)
        os.dup2(own, descriptor)
        os.close(own)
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
