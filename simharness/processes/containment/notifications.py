"""Suspend the system calls of a process, and answer them from another (see `seccomp_unotify(2)`).

The process installs a filter from `compile_rules`, and passes the *listener*, a descriptor, to its
monitor. The monitor calls `receive` and `respond` for each suspended call. Until then, the calling thread waits.
"""

import errno
import fcntl
import struct
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from simharness.processes.containment.confinement import (
    ALLOW,
    FAIL,
    JUMP_IF_EQUAL,
    JUMP_IF_SET,
    NUMBERS,
    RETURN,
    Instruction,
    load_argument,
)
from simharness.processes.containment.system_calls import HIDDEN_CALLS, Condition, SystemCall

_FLAG_TSYNC: Final = 1
_FLAG_NEW_LISTENER: Final = 8
_FLAG_TSYNC_ESRCH: Final = 16
LISTENER_FLAGS: Final = _FLAG_NEW_LISTENER | _FLAG_TSYNC | _FLAG_TSYNC_ESRCH
"""Create a listener, and filter all threads. Linux before 5.7 rejects this combination."""

_IOCTL_NOTIF_RECV: Final = 0xC0502100
_IOCTL_NOTIF_SEND: Final = 0xC0182101
_NOTIFICATION: Final = struct.Struct("=QIIiIQ6Q")
"""`seccomp_notif`: id, thread, flags, call number, architecture, instruction pointer, arguments."""
_RESPONSE: Final = struct.Struct("=QqiI")
"""`seccomp_notif_resp`: id, return value, negated errno, flags."""
_FLAG_CONTINUE: Final = 1


class Notification(NamedTuple):
    """A suspended system call."""

    cookie: int
    """Identifies the call in `respond`."""
    thread: int
    number: int
    arguments: tuple[int, ...]


def receive(listener: int) -> Notification:
    """Return the next suspended call.

    Raises:
        FileNotFoundError: If a signal has interrupted the call, or killed the caller.
    """
    notification = bytearray(_NOTIFICATION.size)
    fcntl.ioctl(listener, _IOCTL_NOTIF_RECV, notification)
    cookie, thread, _, number, _, _, *arguments = _NOTIFICATION.unpack(notification)
    return Notification(cookie, thread, number, tuple(arguments))


def respond(listener: int, cookie: int, *, run: bool, error_number: int = 0) -> None:
    """Let a call run, or fail it with `error_number`. With `run=False` and no error, it returns 0 without running.

    Raises:
        FileNotFoundError: As for `receive`.
    """
    fcntl.ioctl(listener, _IOCTL_NOTIF_SEND, _RESPONSE.pack(cookie, 0, -error_number, _FLAG_CONTINUE if run else 0))


def can_read_memory() -> bool:
    """Return whether a monitor can read a call's arguments. Yama level 2 denies that even to ancestors."""
    scope = Path("/proc/sys/kernel/yama/ptrace_scope")
    return Path("/proc/self/mem").exists() and (not scope.exists() or int(scope.read_bytes()) <= 1)


def threads_of(pid: int) -> list[Path]:
    """Return the directory of each thread of a process."""
    return sorted(Path(f"/proc/{pid}/task").iterdir())


def is_any_running(threads: Collection[Path]) -> bool:
    """Return whether one of these threads runs, or waits for the disk."""
    return any(_read_state(thread) in b"RD" for thread in threads)


def _read_state(thread: Path) -> bytes:
    """Return the state letter, which follows the parenthesized name in `stat`. See `proc(5)`."""
    _, _, fields = (thread / "stat").read_bytes().rpartition(b") ")
    return fields[:1]


def compile_rules(calls: Mapping[int, SystemCall], action: int) -> list[Instruction]:
    """Return instructions that answer `calls` with `action`, and `HIDDEN_CALLS` with ENOSYS.

    The accumulator must hold the call number.
    """
    instructions: list[Instruction] = []
    for number, call in calls.items():
        body = [(RETURN, 0, 0, action)] if call.condition is None else _compile_condition(call.condition, action)
        instructions += [(JUMP_IF_EQUAL, 0, len(body), number), *body]
    for name in HIDDEN_CALLS:
        instructions += [(JUMP_IF_EQUAL, 0, 1, NUMBERS[name]), (RETURN, 0, 0, FAIL | errno.ENOSYS)]
    return instructions


def _compile_condition(condition: Condition, action: int) -> list[Instruction]:
    """Return instructions that answer with `action` if the condition holds, and allow the call if not."""
    return [
        load_argument(condition.argument),
        (JUMP_IF_SET, int(not condition.is_set), int(condition.is_set), condition.mask),
        (RETURN, 0, 0, action),
        (RETURN, 0, 0, ALLOW),
    ]
