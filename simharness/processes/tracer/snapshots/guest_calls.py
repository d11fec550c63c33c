"""Inject system calls into a traced process (a *guest*) that is being frozen or copied.

Much kernel state, such as mappings and descriptor tables, can only be changed by the process that
owns it. `call_in` points a stopped thread at a system call instruction and runs just that call.
"""

from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.errno import ERESTARTNOINTR
from simharness.processes.tracer.abi.native import CALL_NUMBERS, NUMBER, RESULT, SCRATCH_ADDRESS
from simharness.processes.tracer.abi.ptrace import PTRACE_SYSCALL
from simharness.processes.tracer.ptrace import EXIT_STOP
from simharness.processes.tracer.threads import Thread

BUFFER: Final = SCRATCH_ADDRESS
"""Guest memory for pointer arguments. Its old content is restored before a copy runs."""
_MAX_ERRNO: Final = 4095


class CannotCopyError(Exception):
    """A snapshot is impossible because some state cannot be copied exactly.

    The message is shown to users, for example "nginx of web watches files with inotify".
    """


def point_at_call(thread: Thread, name: str, *arguments: int, data: bytes = b"") -> None:
    """Abandon the thread's current call and set up a new one, with `data` stored at `BUFFER`."""
    if data:
        thread.write(BUFFER, data)
    thread.set_next_call(thread.process.call_address, CALL_NUMBERS[name], arguments)


def call_in(thread: Thread, name: str, *arguments: int, data: bytes = b"") -> int:
    """Run a system call in a stopped thread, and return its result.

    `data` is stored at `BUFFER` first. The call must not block, and the thread must have all signals
    blocked. This destroys the thread's registers and its current stop, so use it only after the
    thread's state has been saved, or before it is restored.

    Raises:
        OSError: If the call fails.
    """
    point_at_call(thread, name, *arguments, data=data)
    registers = thread.registers
    number = CALL_NUMBERS[name]
    # ptrace reports both entry and exit as `EXIT_STOP`. Checking the number skips the exit from the
    # call that the thread was in before.
    for _ in ("entry", "exit"):
        while thread.resume(0, PTRACE_SYSCALL) != EXIT_STOP or registers[NUMBER] != number:
            pass
    result: int = registers[RESULT]
    # `clone` is interrupted if another thread of a parked process is only now stopping.
    if result == -ERESTARTNOINTR:
        return call_in(thread, name, *arguments)
    if -_MAX_ERRNO <= result < 0:
        raise failure(-result)
    return result
