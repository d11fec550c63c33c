"""Lets the Linux kernel confine the process, so that C code is confined too. A feature that the kernel lacks is left out.

Landlock denies writes outside some directories. A seccomp filter passes the calls of `system_calls.py` to the engine, which can
report them. Both are inherited by threads and forked processes, and need no privileges.
"""

import ctypes
import errno
from _thread import get_native_id  # programs get a replacement
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from simharness.processes.containment.confinement import (
    ALLOW,
    ARCHITECTURE,
    FAIL,
    IS_SUPPORTED,
    JUMP_IF_EQUAL,
    JUMP_IF_SET,
    LIBC,
    LOAD,
    NOTIFY,
    NUMBER_AT,
    NUMBERS,
    RETURN,
    Instruction,
    install_filter,
    load_argument,
    prctl,
)
from simharness.processes.containment.system_calls import (
    HIDDEN_CALLS,
    Condition,
    Resource,
    SystemCall,
    calls_by_number,
)
from simharness.processes.shared.process_protocol import POWER_SIGNAL, STOP_SIGNAL

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_SIGKILL: Final = 9

_LISTENER_FLAGS: Final = 0b11001
"""NEW_LISTENER for all threads. Linux before 5.7 rejects these flags."""


def end_with_parent() -> None:
    """Let the kernel kill this process when its parent ends. Without the engine, the filter denies the parent's `kill`."""
    if IS_SUPPORTED:
        prctl(_PR_SET_PDEATHSIG, _SIGKILL)


def mark_as_scheduled() -> None:
    """Name this thread after its real id, so that the engine can tell it from a thread of a C library, which inherits a name."""
    if IS_SUPPORTED:
        LIBC.prctl(_PR_SET_NAME, b"%d" % get_native_id())


class CallInterrupt:
    """Handles a signal of the engine at once, in the thread that waits in a system call.

    A handler of Python would run too late: after the C code has seen an error, and only in the main thread.
    """

    def __init__(self, signum: int) -> None:
        self.action: Callable[[], object] = lambda: None
        if IS_SUPPORTED:
            self._handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(lambda _: self.action())
            LIBC.signal(signum, self._handler)


POWER_FAILURE: Final = CallInterrupt(POWER_SIGNAL)
STOP: Final = CallInterrupt(STOP_SIGNAL)


def pass_calls_to_engine(control: int) -> int | None:
    """Install the filter, and return the descriptor on which the engine receives the calls. None if that is not possible.

    `sendmsg` stays free on the descriptor `control`, because it must deliver the result. `write` stays free on the next
    descriptor, which is the channel of each program.
    """
    if not IS_SUPPORTED or not _engine_can_read_memory():
        return None
    calls = calls_by_number(ARCHITECTURE)
    exceptions = [
        instruction
        for name, descriptor in (("sendmsg", control), ("write", control + 1))
        for instruction in (
            (JUMP_IF_EQUAL, 0, 4, NUMBERS[name]),
            load_argument(0),
            (JUMP_IF_EQUAL, 0, 1, descriptor),
            (RETURN, 0, 0, ALLOW),
            (LOAD, 0, 0, NUMBER_AT),
        )
    ]
    listener = install_filter([*exceptions, *_rules(calls, NOTIFY)], _LISTENER_FLAGS)
    return listener if listener >= 0 else None


def deny_calls(*denied: Resource) -> None:
    """Let all calls with these effects fail. This is for kernels that cannot pass them to the engine."""
    if IS_SUPPORTED:
        calls = {number: call for number, call in calls_by_number(ARCHITECTURE).items() if call.resource in denied}
        install_filter(_rules(calls, FAIL | errno.EPERM), 0)


def _engine_can_read_memory() -> bool:
    """Return whether the engine may read the arguments of a call. From level 2 on, Yama forbids this to an ancestor too."""
    scope = Path("/proc/sys/kernel/yama/ptrace_scope")
    return Path("/proc/self/mem").exists() and (not scope.exists() or int(scope.read_bytes()) <= 1)


def _rules(calls: Mapping[int, SystemCall], action: int) -> list[Instruction]:
    """Return instructions that end these calls with `action`. They expect the number of the call in the accumulator."""
    instructions: list[Instruction] = []
    for number, call in calls.items():
        body = [(RETURN, 0, 0, action)] if call.condition is None else _conditional(call.condition, action)
        instructions += [(JUMP_IF_EQUAL, 0, len(body), number), *body]
    for name in HIDDEN_CALLS:
        instructions += [(JUMP_IF_EQUAL, 0, 1, NUMBERS[name]), (RETURN, 0, 0, FAIL | errno.ENOSYS)]
    return instructions


def _conditional(condition: Condition, action: int) -> list[Instruction]:
    return [
        load_argument(condition.argument),
        (JUMP_IF_SET, int(not condition.is_set), int(condition.is_set), condition.mask),
        (RETURN, 0, 0, action),
        (RETURN, 0, 0, ALLOW),
    ]
