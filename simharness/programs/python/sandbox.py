"""Lets the Linux kernel confine the process, so that C code is confined too. A feature that the kernel lacks is left out.

Landlock denies writes outside some directories. A seccomp filter passes the calls of `system_calls.py` to the engine, which can
report them. Both are inherited by threads and forked processes, and need no privileges.
"""

import ctypes
import errno
import os
import stat
import struct
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from simharness.programs.process_protocol import POWER_SIGNAL
from simharness.programs.python import real
from simharness.programs.system_calls import (
    ARCHITECTURES,
    HIDDEN_CALLS,
    Condition,
    Effect,
    SystemCall,
    calls_by_number,
)
from simharness.programs.write_access import DEVICES

IS_SUPPORTED: Final = sys.platform == "linux" and real.ARCHITECTURE in ARCHITECTURES and sys.maxsize > 2**32
_LIBC: Final = ctypes.CDLL(None)
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NO_NEW_PRIVS: Final = 38
_SIGKILL: Final = 9

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_MIN_LANDLOCK: Final = 2
"""Version 1 forbids every rename between two directories."""
_WRITE_FILE: Final = 1 << 1
_CHANGE_ENTRIES: Final = 0x3FF0
"""Remove, create and move files of any type."""
_TRUNCATE, _TRUNCATE_SINCE = 1 << 14, 3
_TCP, _TCP_SINCE = 0b10, 4
"""Connect with TCP."""
_SCOPES, _SCOPES_SINCE = 0b11, 6
"""Signal other processes, and connect to abstract Unix sockets."""

_SECCOMP: Final = {"x86_64": 317, "aarch64": 277}
_AUDIT_ARCHITECTURE: Final = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
_LISTENER_FLAGS: Final = 0b11001
"""NEW_LISTENER for all threads. Linux before 5.7 rejects these flags."""
_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_SET, _RETURN = 0x20, 0x15, 0x45, 0x06
_ALLOW, _NOTIFY, _FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
_NUMBER_AT, _ARCHITECTURE_AT, _ARGUMENTS_AT = 0, 4, 16

_Instruction = tuple[int, int, int, int]
"""An instruction of classic BPF: operation, instructions to skip if true and if false, constant."""


def _system_call(number: int, *arguments: int | bytes | None) -> int:
    values = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result: int = _LIBC.syscall(ctypes.c_long(number), *values)
    return result


def _prctl(option: int, value: int) -> None:
    _LIBC.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def end_with_parent() -> None:
    """Let the kernel kill this process when its parent ends. Without the engine, the filter denies the parent's `kill`."""
    if IS_SUPPORTED:
        _prctl(_PR_SET_PDEATHSIG, _SIGKILL)


class PowerFailure:
    """Handles `POWER_SIGNAL` at once, in the thread that waits in a system call.

    A handler of Python would run too late: after the C code has seen an error, and only in the main thread.
    """

    def __init__(self) -> None:
        self.action: Callable[[], object] = lambda: None
        if IS_SUPPORTED:
            self._handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(lambda _: self.action())
            _LIBC.signal(POWER_SIGNAL, self._handler)


POWER_FAILURE: Final = PowerFailure()


def landlock_version() -> int:
    """Return the version of Landlock's interface, or 0."""
    return max(_system_call(_CREATE_RULESET, None, 0, 1), 0) if IS_SUPPORTED else 0


def restrict_writes(paths: tuple[str, ...]) -> None:
    """Deny changes of all files but these, and those below them, with Landlock."""
    version = landlock_version()
    if version < _MIN_LANDLOCK:
        return
    of_files = _WRITE_FILE | (_TRUNCATE if version >= _TRUNCATE_SINCE else 0)
    handled = struct.pack(
        "=3Q",
        of_files | _CHANGE_ENTRIES,
        _TCP if version >= _TCP_SINCE else 0,
        _SCOPES if version >= _SCOPES_SINCE else 0,
    )
    ruleset = _system_call(_CREATE_RULESET, handled, len(handled), 0)
    for path in (*paths, *DEVICES, "/proc/self"):
        with suppress(OSError):  # a machine may lack a device
            descriptor = real.open_descriptor(path, os.O_PATH)
            is_directory = stat.S_ISDIR(real.fstat(descriptor).st_mode)
            rule = struct.pack("=Qi", of_files | (_CHANGE_ENTRIES if is_directory else 0), descriptor)
            _system_call(_ADD_RULE, ruleset, 1, rule, 0)
            os.close(descriptor)
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)
    _system_call(_RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)


def pass_calls_to_engine(control: int) -> int | None:
    """Install the filter, and return the descriptor on which the engine receives the calls. None if that is not possible.

    `sendmsg` stays free on the descriptor `control`, because it must deliver the result. `write` stays free on the next
    descriptor, which is the channel of each program.
    """
    if not IS_SUPPORTED or not _engine_can_read_memory():
        return None
    calls = calls_by_number(real.ARCHITECTURE)
    numbers = {call.name: number for number, call in calls.items()}
    exceptions = [
        instruction
        for name, descriptor in (("sendmsg", control), ("write", control + 1))
        for instruction in (
            (_JUMP_IF_EQUAL, 0, 4, numbers[name]),
            (_LOAD, 0, 0, _ARGUMENTS_AT),
            (_JUMP_IF_EQUAL, 0, 1, descriptor),
            (_RETURN, 0, 0, _ALLOW),
            (_LOAD, 0, 0, _NUMBER_AT),
        )
    ]
    listener = _install_filter([*exceptions, *_rules(calls, _NOTIFY)], _LISTENER_FLAGS)
    return listener if listener >= 0 else None


def deny_calls(*denied: Effect) -> None:
    """Let all calls with these effects fail. This is for kernels that cannot pass them to the engine."""
    if IS_SUPPORTED:
        calls = {number: call for number, call in calls_by_number(real.ARCHITECTURE).items() if call.effect in denied}
        _install_filter(_rules(calls, _FAIL | errno.EPERM), 0)


def _engine_can_read_memory() -> bool:
    """Return whether the engine may read the arguments of a call. From level 2 on, Yama forbids this to an ancestor too."""
    scope = Path("/proc/sys/kernel/yama/ptrace_scope")
    return Path("/proc/self/mem").exists() and (not scope.exists() or int(scope.read_bytes()) <= 1)


def _rules(calls: Mapping[int, SystemCall], action: int) -> list[_Instruction]:
    """Return instructions that end these calls with `action`. They expect the number of the call in the accumulator."""
    instructions: list[_Instruction] = []
    for number, call in calls.items():
        body = [(_RETURN, 0, 0, action)] if call.condition is None else _conditional(call.condition, action)
        instructions += [(_JUMP_IF_EQUAL, 0, len(body), number), *body]
    for number in HIDDEN_CALLS.values():
        instructions += [(_JUMP_IF_EQUAL, 0, 1, number), (_RETURN, 0, 0, _FAIL | errno.ENOSYS)]
    return instructions


def _conditional(condition: Condition, action: int) -> list[_Instruction]:
    return [
        (_LOAD, 0, 0, _ARGUMENTS_AT + 8 * condition.argument),
        (_JUMP_IF_SET, int(not condition.is_set), int(condition.is_set), condition.mask),
        (_RETURN, 0, 0, action),
        (_RETURN, 0, 0, _ALLOW),
    ]


def _install_filter(rules: list[_Instruction], flags: int) -> int:
    instructions = [
        (_LOAD, 0, 0, _ARCHITECTURE_AT),
        (_JUMP_IF_EQUAL, 1, 0, _AUDIT_ARCHITECTURE[real.ARCHITECTURE]),
        (_RETURN, 0, 0, _FAIL | errno.ENOSYS),  # calls of another architecture have other numbers
        (_LOAD, 0, 0, _NUMBER_AT),
        *rules,
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *instruction) for instruction in instructions))
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)
    program = struct.pack("@HP", len(instructions), ctypes.addressof(code))
    return _system_call(_SECCOMP[real.ARCHITECTURE], 1, flags, program)
