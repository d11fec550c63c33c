"""Landlock and seccomp, by which the Linux kernel confines a process. Both are inherited, and need no privileges."""

import ctypes
import errno
import os
import stat
import struct
import sys
from contextlib import suppress
from os import fstat, uname  # programs get replacements for these functions
from os import open as open_descriptor
from typing import Final

from simharness.processes.containment.call_numbers import ARCHITECTURES, numbers_on
from simharness.processes.containment.write_access import DEVICES

ARCHITECTURE: Final = uname().machine
IS_SUPPORTED: Final = sys.platform == "linux" and ARCHITECTURE in ARCHITECTURES and sys.maxsize > 2**32
LIBC: Final = ctypes.CDLL(None)
NUMBERS: Final = numbers_on(ARCHITECTURE) if IS_SUPPORTED else {}
"""The number of each system call on this machine."""
_PR_SET_NO_NEW_PRIVS: Final = 38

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

_AUDIT_ARCHITECTURE: Final = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
LOAD, JUMP_IF_EQUAL, JUMP_IF_SET, RETURN = 0x20, 0x15, 0x45, 0x06
ALLOW, NOTIFY, FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
NUMBER_AT, _ARCHITECTURE_AT, ARGUMENTS_AT = 0, 4, 16

Instruction = tuple[int, int, int, int]
"""An instruction of classic BPF: operation, instructions to skip if true and if false, constant."""


def _system_call(name: str, *arguments: int | bytes | None) -> int:
    values = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result: int = LIBC.syscall(ctypes.c_long(NUMBERS[name]), *values)
    return result


def prctl(option: int, value: int) -> None:
    """Set an option of this process."""
    LIBC.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def landlock_version() -> int:
    """Return the version of Landlock's interface, or 0."""
    return max(_system_call("landlock_create_ruleset", None, 0, 1), 0) if IS_SUPPORTED else 0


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
    ruleset = _system_call("landlock_create_ruleset", handled, len(handled), 0)
    for path in (*paths, *DEVICES, "/proc/self"):
        with suppress(OSError):  # a machine may lack a device
            descriptor = open_descriptor(path, os.O_PATH)
            is_directory = stat.S_ISDIR(fstat(descriptor).st_mode)
            rule = struct.pack("=Qi", of_files | (_CHANGE_ENTRIES if is_directory else 0), descriptor)
            _system_call("landlock_add_rule", ruleset, 1, rule, 0)
            os.close(descriptor)
    prctl(_PR_SET_NO_NEW_PRIVS, 1)
    _system_call("landlock_restrict_self", ruleset, 0)
    os.close(ruleset)


def load_argument(index: int) -> Instruction:
    """Return the instruction that loads the lower half of an argument of the call."""
    return LOAD, 0, 0, ARGUMENTS_AT + 8 * index


def install_filter(rules: list[Instruction], flags: int, *, otherwise: int = ALLOW) -> int:
    """Install a seccomp filter, and return the result of the call. The rules find the number of the call in the accumulator."""
    instructions = [
        (LOAD, 0, 0, _ARCHITECTURE_AT),
        (JUMP_IF_EQUAL, 1, 0, _AUDIT_ARCHITECTURE[ARCHITECTURE]),
        (RETURN, 0, 0, FAIL | errno.ENOSYS),  # calls of another architecture have other numbers
        (LOAD, 0, 0, NUMBER_AT),
        *rules,
        (RETURN, 0, 0, otherwise),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *instruction) for instruction in instructions))
    prctl(_PR_SET_NO_NEW_PRIVS, 1)
    program = struct.pack("@HP", len(instructions), ctypes.addressof(code))
    return _system_call("seccomp", 1, flags, program)
