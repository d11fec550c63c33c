"""Thin wrappers for Landlock and seccomp, which keep a simulated process from changing the real machine.

Landlock limits the files that a process may write (landlock(7)). A seccomp filter is a small BPF
program that decides what happens to each system call (seccomp(2)). Both need no privileges, are
inherited by children, and cannot be undone. The filter rules come from `program/guest/sandbox.py` and
`tracer/launcher.py`. Check `IS_SUPPORTED` before installing a filter.
"""

import ctypes
import errno
import os
import stat
import struct
import sys
from contextlib import suppress
from os import fstat, uname  # bound now, because simulated programs get patched versions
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
_SECCOMP_SET_MODE_FILTER: Final = 1
_LANDLOCK_CREATE_RULESET_VERSION: Final = 1
_LANDLOCK_RULE_PATH_BENEATH: Final = 1

_MIN_LANDLOCK: Final = 2
"""Version 1 forbids every rename between two directories."""

# Landlock's access rights. A `_SINCE` constant is the first Landlock version that has the right.
_WRITE_FILE: Final = 1 << 1
_CHANGE_ENTRIES: Final = 0x3FF0
"""Remove, create and move files of any type."""
_TRUNCATE: Final = 1 << 14
_TRUNCATE_SINCE: Final = 3
_CONNECT_TCP: Final = 0b10
_CONNECT_TCP_SINCE: Final = 4
_SCOPES: Final = 0b11
"""Signal processes, or connect to abstract Unix sockets, outside the sandbox."""
_SCOPES_SINCE: Final = 6

_AUDIT_ARCHITECTURE: Final = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}

# BPF opcodes.
LOAD: Final = 0x20
JUMP_IF_EQUAL: Final = 0x15
JUMP_IF_SET: Final = 0x45
RETURN: Final = 0x06

# The results of a filter: SECCOMP_RET_ALLOW, _USER_NOTIF and _ERRNO. Combine `FAIL` with an errno.
ALLOW: Final = 0x7FFF0000
NOTIFY: Final = 0x7FC00000
FAIL: Final = 0x00050000

# Offsets in `struct seccomp_data`, the input of a filter.
NUMBER_AT: Final = 0
_ARCHITECTURE_AT: Final = 4
ARGUMENTS_AT: Final = 16

Instruction = tuple[int, int, int, int]
"""An instruction of classic BPF: operation, instructions to skip if true and if false, constant."""


def _system_call(name: str, *arguments: int | bytes | None) -> int:
    values = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result: int = LIBC.syscall(ctypes.c_long(NUMBERS[name]), *values)
    return result


def signal_thread(pid: int, thread: int, signum: int) -> None:
    """Send a signal that no other thread of the process can take."""
    _system_call("tgkill", pid, thread, signum)


def prctl(option: int, value: int) -> None:
    """Set an option of this process."""
    LIBC.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def landlock_version() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is unavailable."""
    if not IS_SUPPORTED:
        return 0
    return max(_system_call("landlock_create_ruleset", None, 0, _LANDLOCK_CREATE_RULESET_VERSION), 0)


def restrict_writes(paths: tuple[str, ...]) -> None:
    """Allow writes only at or below `paths`, to `DEVICES`, and in `/proc/self`.

    Newer kernels also deny TCP connections, and signals to outside processes. This is best effort: without
    a usable Landlock it does nothing, and only the other containment layers apply.

    Raises:
        OSError: If the kernel has Landlock, but refuses to apply it.
    """
    version = landlock_version()
    if version < _MIN_LANDLOCK:
        return
    file_rights = _WRITE_FILE | (_TRUNCATE if version >= _TRUNCATE_SINCE else 0)
    # `struct landlock_ruleset_attr`: these rights are denied unless a rule grants them.
    attributes = struct.pack(
        "=3Q",
        file_rights | _CHANGE_ENTRIES,
        _CONNECT_TCP if version >= _CONNECT_TCP_SINCE else 0,
        _SCOPES if version >= _SCOPES_SINCE else 0,
    )
    ruleset = _system_call("landlock_create_ruleset", attributes, len(attributes), 0)
    _require_success(ruleset)
    for path in (*paths, *DEVICES, "/proc/self"):
        with suppress(OSError):  # a machine may lack a device
            descriptor = open_descriptor(path, os.O_PATH)
            is_directory = stat.S_ISDIR(fstat(descriptor).st_mode)
            rule = struct.pack("=Qi", file_rights | (_CHANGE_ENTRIES if is_directory else 0), descriptor)
            _system_call("landlock_add_rule", ruleset, _LANDLOCK_RULE_PATH_BENEATH, rule, 0)
            os.close(descriptor)
    prctl(_PR_SET_NO_NEW_PRIVS, 1)
    _require_success(_system_call("landlock_restrict_self", ruleset, 0))
    os.close(ruleset)


def _require_success(result: int) -> None:
    if result < 0:
        raise OSError(errno.EPERM, "Landlock cannot confine this process, although the kernel has it")


def load_argument(index: int) -> Instruction:
    """Return the instruction that loads the low 32 bits of a system call argument."""
    return LOAD, 0, 0, ARGUMENTS_AT + 8 * index


def install_filter(rules: list[Instruction], flags: int, *, otherwise: int = ALLOW) -> int:
    """Install a seccomp filter. Return -1 on failure, else 0 or the listener descriptor that `flags` asks for.

    `rules` start with the call number in the accumulator. If they fall through, `otherwise` applies.
    """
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
    return _system_call("seccomp", _SECCOMP_SET_MODE_FILTER, flags, program)
