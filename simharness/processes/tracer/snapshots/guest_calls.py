"""Runs system calls of the tracer's choice in a guest that is being frozen or copied."""

from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.errno import ERESTARTNOINTR
from simharness.processes.tracer.abi.native import CALL_NUMBERS, NUMBER, RESULT, SCRATCH_ADDRESS
from simharness.processes.tracer.abi.ptrace import PTRACE_SYSCALL
from simharness.processes.tracer.ptrace import EXIT_STOP
from simharness.processes.tracer.threads import Thread

BUFFER: Final = SCRATCH_ADDRESS
"""Memory of each guest for the arguments and results of such calls. A copy gets the former content back before it runs."""
_MAX_ERRNO: Final = 4095


class CannotCopyError(Exception):
    """A machine has state that cannot be copied exactly. The message names it for users: "a process has an inotify watch"."""


def point_at_call(thread: Thread, name: str, *arguments: int, data: bytes = b"") -> None:
    """Make a call the next thing that a thread does, in place of the call that it is in. `data` is stored at `BUFFER`."""
    if data:
        thread.write(BUFFER, data)
    thread.set_next_call(thread.process.call_address, CALL_NUMBERS[name], arguments)


def call_in(thread: Thread, name: str, *arguments: int, data: bytes = b"") -> int:
    """Run a call in a thread, from any stop, and return its result. `data` is stored at `BUFFER` first.

    The call must not block, and all signals of the thread must be blocked. The thread loses its registers and its stop, so this
    is only for an original whose state is saved, and for a copy that has not got its state yet.

    Raises:
        OSError: If the call fails.
    """
    point_at_call(thread, name, *arguments, data=data)
    registers, number = thread.registers, CALL_NUMBERS[name]
    # The stops on entry and on exit look the same. The end of a call that the thread was in has another number.
    for _ in ("entry", "exit"):
        while thread.resume(0, PTRACE_SYSCALL) != EXIT_STOP or registers[NUMBER] != number:
            pass
    result: int = registers[RESULT]
    if result == -ERESTARTNOINTR:  # `clone` gives way to a parked thread that stops only now
        return call_in(thread, name, *arguments)
    if -_MAX_ERRNO <= result < 0:
        raise failure(-result)
    return result
