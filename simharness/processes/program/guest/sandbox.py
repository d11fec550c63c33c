"""Confine a program with seccomp, which also covers the C code that the audit hook cannot see.

The template process, from which programs are forked, installs a filter that suspends the calls in
`containment/system_calls.py` until the engine (`call_monitor.py`) decides on them. Threads and
children inherit the filter, and no privileges are needed. If the kernel cannot notify the engine,
`deny_calls` is the fallback. On unsupported platforms, these functions do nothing.

Filters are classic BPF. An instruction is (operation, skip if true, skip if false, constant).
"""

import ctypes
import errno
from _thread import get_native_id  # programs get a replacement
from typing import TYPE_CHECKING, Final

from simharness.processes.containment.confinement import (
    ALLOW,
    ARCHITECTURE,
    FAIL,
    IS_SUPPORTED,
    JUMP_IF_EQUAL,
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
from simharness.processes.containment.notifications import LISTENER_FLAGS, can_read_memory, compile_rules
from simharness.processes.containment.system_calls import Resource, calls_by_number
from simharness.processes.shared.process_protocol import POWER_SIGNAL, SLOW_SYNC_SIGNAL, STOP_SIGNAL

if TYPE_CHECKING:
    from collections.abc import Callable

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_SIGKILL: Final = 9


def end_with_parent() -> None:
    """Have the kernel kill this process when its parent exits.

    The parent cannot do so itself once the engine is gone, because the filter then denies `kill`.
    """
    if IS_SUPPORTED:
        prctl(_PR_SET_PDEATHSIG, _SIGKILL)


def mark_as_scheduled() -> None:
    """Mark this thread as one that our scheduler controls, by naming it after its real id.

    A thread that a C library starts inherits its creator's name, so the engine can tell them apart.
    """
    if IS_SUPPORTED:
        LIBC.prctl(_PR_SET_NAME, b"%d" % get_native_id())


class CallInterrupt:
    """A C signal handler that runs `action` in a thread that is suspended in a system call.

    The engine uses this to crash or delay a program at a file operation. A Python handler would run too late,
    after the C code has seen an error, and only in the main thread. `Program` sets `action`.
    """

    def __init__(self, signum: int) -> None:
        self.action: Callable[[], object] = lambda: None
        if IS_SUPPORTED:
            self._handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(lambda _: self.action())
            LIBC.signal(signum, self._handler)


POWER_FAILURE: Final = CallInterrupt(POWER_SIGNAL)
STOP: Final = CallInterrupt(STOP_SIGNAL)
SLOW_SYNC: Final = CallInterrupt(SLOW_SYNC_SIGNAL)


def pass_calls_to_engine(control: int) -> int | None:
    """Install the filter, and return its notification descriptor, or None if that is not supported.

    Two calls are exempt: `sendmsg` on `control`, which hands the new descriptor to the engine, and
    `write` on `control + 1`, which becomes each program's channel to the engine.
    """
    if not IS_SUPPORTED or not can_read_memory():
        return None
    calls = calls_by_number(ARCHITECTURE)
    instructions = [
        *_allow_on_descriptor("sendmsg", control),
        *_allow_on_descriptor("write", control + 1),
        *compile_rules(calls, NOTIFY),
    ]
    listener = install_filter(instructions, LISTENER_FLAGS)
    return listener if listener >= 0 else None


def _allow_on_descriptor(call_name: str, descriptor: int) -> list[Instruction]:
    """Return instructions that allow a call if its first argument is `descriptor`."""
    body = [
        load_argument(0),
        (JUMP_IF_EQUAL, 0, 1, descriptor),
        (RETURN, 0, 0, ALLOW),
        (LOAD, 0, 0, NUMBER_AT),  # the following rules expect the call number
    ]
    return [(JUMP_IF_EQUAL, 0, len(body), NUMBERS[call_name]), *body]


def deny_calls(*denied: Resource) -> None:
    """Make all calls that use these resources fail with EPERM."""
    if IS_SUPPORTED:
        calls = {number: call for number, call in calls_by_number(ARCHITECTURE).items() if call.resource in denied}
        install_filter(compile_rules(calls, FAIL | errno.EPERM), 0)
