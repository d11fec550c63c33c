"""The system calls of Linux that can have an effect outside the simulation.

The seccomp filter of `python/sandbox.py` passes these calls to `call_monitor.py`, which decides about each one.
"""

import enum
import os
from collections.abc import Sequence
from typing import Final, NamedTuple

from simharness.processes.host.permissions import Need
from simharness.processes.host.write_access import Change

ARCHITECTURES: Final = ("x86_64", "aarch64")
WRITE_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
MAX_PATH: Final = 4096
_AT_FDCWD: Final = -100
_MAP_SHARED, _MS_SYNC = 1, 4
_CLONE_THREAD: Final = 0x10000
_ANY_BIT: Final = 0xFFFF_FFFF


class Effect(enum.Enum):
    """The kind of resource that a call affects."""

    FILE = enum.auto()
    DISK = enum.auto()
    """Writes or syncs a file that is already open. It is never forbidden, but the simulated disk must know."""
    NETWORK = enum.auto()
    NEW_PROCESS = enum.auto()
    SIGNAL = enum.auto()
    OTHER_PROCESS = enum.auto()
    MACHINE = enum.auto()


class PathArgument(NamedTuple):
    """The indices of the arguments that name a file."""

    directory: int | None
    """A descriptor to which the path is relative. Without a path it is the file itself."""
    path: int | None
    change: Change
    flags: int | None = None
    """Flags that can have `AT_SYMLINK_NOFOLLOW`."""
    need: Need = Need.WRITE


class Condition(NamedTuple):
    """Selects calls by the bits of one argument. All other calls run without a check."""

    argument: int
    mask: int
    is_set: bool = True


class SystemCall(NamedTuple):
    """One system call."""

    name: str
    numbers: tuple[int, int | None]
    """Its number on each of `ARCHITECTURES`."""
    effect: Effect
    paths: tuple[PathArgument, ...] = ()
    target: int | None = None
    """The index of the argument with the address or the process id."""
    condition: Condition | None = None

    def need_of(self, path: PathArgument, arguments: Sequence[int]) -> Need:
        """Return what a call needs of one of its paths. For `open` that depends on its flags, which its condition names."""
        return path.need if self.condition is None else need_of_open(arguments[self.condition.argument])


def need_of_open(flags: int) -> Need:
    """Return what `open` with these flags needs of its path."""
    return Need.CREATE if flags & os.O_CREAT else Need.WRITE


class Caller(NamedTuple):
    """A thread that waits in a system call."""

    pid: int
    thread: int
    arguments: tuple[int, ...]

    def integer(self, index: int) -> int:
        """Return an argument of the C type `int`."""
        return (self.arguments[index] + 2**31) % 2**32 - 2**31

    def read(self, address: int, size: int) -> bytes:
        """Return up to `size` bytes of the caller's memory."""
        descriptor = os.open(f"/proc/{self.thread}/mem", os.O_RDONLY)
        try:
            return os.pread(descriptor, size, address)
        finally:
            os.close(descriptor)

    def path(self, argument: PathArgument) -> tuple[str, str]:
        """Return a path as it was given, and as an absolute path."""
        address = 0 if argument.path is None else self.arguments[argument.path]
        raw_path = os.fsdecode(self.read(address, MAX_PATH).partition(b"\0")[0]) if address else ""
        descriptor = _AT_FDCWD if argument.directory is None else self.integer(argument.directory)
        start = "cwd" if descriptor == _AT_FDCWD else f"fd/{descriptor}"
        return raw_path, raw_path if raw_path.startswith("/") else f"/proc/{self.pid}/{start}/{raw_path}"


def _file(name: str, x86: int, arm: int | None, *paths: PathArgument, when: Condition | None = None) -> SystemCall:
    return SystemCall(name, (x86, arm), Effect.FILE, paths, condition=when)


def _path(index: int, change: Change = Change.CONTENT, need: Need = Need.WRITE) -> PathArgument:
    return PathArgument(None, index, change, None, need)


def _at(index: int, change: Change = Change.CONTENT, flags: int | None = None, need: Need = Need.WRITE) -> PathArgument:
    return PathArgument(index, index + 1, change, flags, need)


_DESCRIPTOR: Final = PathArgument(0, None, Change.CONTENT, need=Need.OWN)

SYSTEM_CALLS: Final = (
    _file("openat", 257, 56, _at(0), when=Condition(2, WRITE_FLAGS)),
    _file("open", 2, None, _path(0), when=Condition(1, WRITE_FLAGS)),
    _file("creat", 85, None, _path(0, need=Need.CREATE)),
    _file("truncate", 76, 45, _path(0)),
    _file("unlink", 87, None, _path(0, Change.ENTRY)),
    _file("unlinkat", 263, 35, _at(0, Change.ENTRY)),
    _file("rmdir", 84, None, _path(0, Change.ENTRY)),
    _file("mkdir", 83, None, _path(0, Change.NEW_DIRECTORY, need=Need.CREATE)),
    _file("mkdirat", 258, 34, _at(0, Change.NEW_DIRECTORY, need=Need.CREATE)),
    _file("mknod", 133, None, _path(0, Change.ENTRY, need=Need.CREATE)),
    _file("mknodat", 259, 33, _at(0, Change.ENTRY, need=Need.CREATE)),
    _file("rename", 82, None, _path(0, Change.ENTRY), _path(1, Change.ENTRY, need=Need.CREATE)),
    _file("renameat", 264, 38, _at(0, Change.ENTRY), _at(2, Change.ENTRY, need=Need.CREATE)),
    _file("renameat2", 316, 276, _at(0, Change.ENTRY), _at(2, Change.ENTRY, need=Need.CREATE)),
    # The source of a hard link counts too, because the new name would make it writable.
    _file("link", 86, None, _path(0, need=Need.OWN), _path(1, Change.ENTRY, need=Need.CREATE)),
    _file("linkat", 265, 37, _at(0, need=Need.OWN), _at(2, Change.ENTRY, need=Need.CREATE)),
    _file("symlink", 88, None, _path(1, Change.ENTRY, need=Need.CREATE)),
    _file("symlinkat", 266, 36, _at(1, Change.ENTRY, need=Need.CREATE)),
    _file("chmod", 90, None, _path(0, need=Need.OWN)),
    _file("fchmod", 91, 52, _DESCRIPTOR),
    _file("fchmodat", 268, 53, _at(0, need=Need.OWN)),
    _file("fchmodat2", 452, 452, _at(0, flags=3, need=Need.OWN)),
    _file("chown", 92, None, _path(0, need=Need.OWN)),
    _file("lchown", 94, None, _path(0, Change.LINK, need=Need.OWN)),
    _file("fchown", 93, 55, _DESCRIPTOR),
    _file("fchownat", 260, 54, _at(0, flags=4, need=Need.OWN)),
    _file("utime", 132, None, _path(0)),
    _file("utimes", 235, None, _path(0)),
    _file("futimesat", 261, None, _at(0)),
    _file("utimensat", 280, 88, _at(0, flags=3)),
    _file("setxattr", 188, 5, _path(0)),
    _file("lsetxattr", 189, 6, _path(0, Change.LINK)),
    _file("fsetxattr", 190, 7, _DESCRIPTOR),
    _file("removexattr", 197, 14, _path(0)),
    _file("lremovexattr", 198, 15, _path(0, Change.LINK)),
    _file("fremovexattr", 199, 16, _DESCRIPTOR),
    SystemCall("write", (1, 64), Effect.DISK),
    SystemCall("pwrite64", (18, 68), Effect.DISK),
    SystemCall("writev", (20, 66), Effect.DISK),
    SystemCall("pwritev", (296, 70), Effect.DISK),
    SystemCall("pwritev2", (328, 287), Effect.DISK),
    SystemCall("sendfile", (40, 71), Effect.DISK),
    SystemCall("copy_file_range", (326, 285), Effect.DISK),
    SystemCall("splice", (275, 76), Effect.DISK),
    SystemCall("fallocate", (285, 47), Effect.DISK),
    SystemCall("ftruncate", (77, 46), Effect.DISK),
    SystemCall("fsync", (74, 82), Effect.DISK),
    SystemCall("fdatasync", (75, 83), Effect.DISK),
    SystemCall("sync", (162, 81), Effect.DISK),
    SystemCall("syncfs", (306, 267), Effect.DISK),
    SystemCall("mmap", (9, 222), Effect.DISK, condition=Condition(3, _MAP_SHARED)),
    SystemCall("msync", (26, 227), Effect.DISK, condition=Condition(2, _MS_SYNC)),
    # `socket` itself is harmless. Libraries call it to find out whether the machine has IPv6.
    SystemCall("connect", (42, 203), Effect.NETWORK, target=1),
    SystemCall("bind", (49, 200), Effect.NETWORK, target=1),
    SystemCall("listen", (50, 201), Effect.NETWORK),
    SystemCall("sendto", (44, 206), Effect.NETWORK, target=4, condition=Condition(5, _ANY_BIT)),
    SystemCall("sendmsg", (46, 211), Effect.NETWORK, target=1),
    SystemCall("sendmmsg", (307, 269), Effect.NETWORK, target=1),
    SystemCall("clone", (56, 220), Effect.NEW_PROCESS, condition=Condition(0, _CLONE_THREAD, is_set=False)),
    SystemCall("fork", (57, None), Effect.NEW_PROCESS),
    SystemCall("vfork", (58, None), Effect.NEW_PROCESS),
    SystemCall("execve", (59, 221), Effect.NEW_PROCESS),
    SystemCall("execveat", (322, 281), Effect.NEW_PROCESS),
    # The signal 0 only asks whether a process exists.
    SystemCall("kill", (62, 129), Effect.SIGNAL, target=0, condition=Condition(1, _ANY_BIT)),
    SystemCall("tkill", (200, 130), Effect.SIGNAL, target=0),
    SystemCall("tgkill", (234, 131), Effect.SIGNAL, target=0),
    SystemCall("rt_sigqueueinfo", (129, 138), Effect.SIGNAL, target=0),
    SystemCall("rt_tgsigqueueinfo", (297, 240), Effect.SIGNAL, target=0),
    SystemCall("pidfd_send_signal", (424, 424), Effect.SIGNAL),
    # In these calls, the process id 0 means the caller.
    SystemCall("setpriority", (141, 140), Effect.OTHER_PROCESS, target=1, condition=Condition(1, _ANY_BIT)),
    SystemCall("sched_setaffinity", (203, 122), Effect.OTHER_PROCESS, target=0, condition=Condition(0, _ANY_BIT)),
    SystemCall("prlimit64", (302, 261), Effect.OTHER_PROCESS, target=0, condition=Condition(0, _ANY_BIT)),
    SystemCall("ptrace", (101, 117), Effect.OTHER_PROCESS),
    SystemCall("process_vm_writev", (311, 271), Effect.OTHER_PROCESS),
    SystemCall("shmget", (29, 194), Effect.MACHINE),
    SystemCall("semget", (64, 190), Effect.MACHINE),
    SystemCall("msgget", (68, 186), Effect.MACHINE),
    SystemCall("mq_open", (240, 180), Effect.MACHINE),
    SystemCall("mq_unlink", (241, 181), Effect.MACHINE),
    SystemCall("settimeofday", (164, 170), Effect.MACHINE),
    SystemCall("clock_settime", (227, 112), Effect.MACHINE),
    SystemCall("sethostname", (170, 161), Effect.MACHINE),
    SystemCall("mount", (165, 40), Effect.MACHINE),
    SystemCall("umount2", (166, 39), Effect.MACHINE),
    SystemCall("reboot", (169, 142), Effect.MACHINE),
)

HIDDEN_CALLS: Final = {"io_uring_setup": 425, "clone3": 435, "openat2": 437, "setxattrat": 463, "removexattrat": 466}
"""Newer calls that bypass the table. They fail as on an old kernel, and libraries then use the calls above."""


def calls_by_number(architecture: str) -> dict[int, SystemCall]:
    """Return the calls that one of `ARCHITECTURES` has."""
    index = ARCHITECTURES.index(architecture)
    return {number: call for call in SYSTEM_CALLS if (number := call.numbers[index]) is not None}
