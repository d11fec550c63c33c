"""A table of the Linux system calls that can affect the world outside the simulation.

`program/guest/sandbox.py` compiles the table into a seccomp filter, which suspends the calling thread.
`program/call_monitor.py` then reads the arguments through a `CallingThread`, and allows or refuses the
call. The tracer of executables uses the same table for file calls.

The integers in the table are zero-based argument positions, as in each call's manual page. A new call
also needs its number in `call_numbers.py`.
"""

import enum
import os
from collections.abc import Sequence
from typing import Final, NamedTuple

from simharness.processes.containment.call_numbers import numbers_on
from simharness.processes.containment.permissions import Need
from simharness.processes.containment.write_access import Change

WRITE_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
MAX_PATH: Final = 4096
_AT_FDCWD: Final = -100
_MAP_SHARED: Final = 1
_MS_SYNC: Final = 4
_CLONE_THREAD: Final = 0x10000
_ANY_BIT: Final = 0xFFFF_FFFF


class Resource(enum.Enum):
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
    """Intercept a call only if `bool(arguments[argument] & mask) == is_set`."""

    argument: int
    mask: int
    is_set: bool = True


class SystemCall(NamedTuple):
    """A row of the table: what a call affects, and which arguments name its target."""

    name: str
    resource: Resource
    paths: tuple[PathArgument, ...] = ()
    target: int | None = None
    """The index of the argument with the address or the process id."""
    condition: Condition | None = None

    def need_of(self, path: PathArgument, arguments: Sequence[int]) -> Need:
        """Return what the call requires of one of its paths."""
        if self.condition is None:
            return path.need
        # The only file calls with a condition are `open` and `openat`, and it tests their flags.
        return need_of_open(arguments[self.condition.argument])


def need_of_open(flags: int) -> Need:
    """Return what `open` with these flags needs of its path."""
    return Need.CREATE if flags & os.O_CREAT else Need.WRITE


class CallingThread(NamedTuple):
    """A thread that waits in a system call."""

    pid: int
    thread: int
    arguments: tuple[int, ...]
    is_scheduled: bool = True
    """False for a thread that a C library has started in a program. It runs in real time."""

    def integer(self, index: int) -> int:
        """Return an argument as a C `int`: the low 32 bits of its register, with a sign."""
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
        if raw_path.startswith("/"):
            return raw_path, raw_path
        descriptor = _AT_FDCWD if argument.directory is None else self.integer(argument.directory)
        start = "cwd" if descriptor == _AT_FDCWD else f"fd/{descriptor}"
        return raw_path, f"/proc/{self.pid}/{start}/{raw_path}"


def _file(name: str, *paths: PathArgument, when: Condition | None = None) -> SystemCall:
    return SystemCall(name, Resource.FILE, paths, condition=when)


def _path(index: int, change: Change = Change.CONTENT, need: Need = Need.WRITE) -> PathArgument:
    """Describe a plain path argument, as in `open`."""
    return PathArgument(None, index, change, None, need)


def _at(index: int, change: Change = Change.CONTENT, flags: int | None = None, need: Need = Need.WRITE) -> PathArgument:
    """Describe a directory descriptor at `index` that is followed by a path, as in `openat`."""
    return PathArgument(index, index + 1, change, flags, need)


_DESCRIPTOR: Final = PathArgument(0, None, Change.CONTENT, need=Need.OWN)

SYSTEM_CALLS: Final = (
    _file("openat", _at(0), when=Condition(2, WRITE_FLAGS)),
    _file("open", _path(0), when=Condition(1, WRITE_FLAGS)),
    _file("creat", _path(0, need=Need.CREATE)),
    _file("truncate", _path(0)),
    _file("unlink", _path(0, Change.ENTRY)),
    _file("unlinkat", _at(0, Change.ENTRY)),
    _file("rmdir", _path(0, Change.ENTRY)),
    _file("mkdir", _path(0, Change.NEW_DIRECTORY, need=Need.CREATE)),
    _file("mkdirat", _at(0, Change.NEW_DIRECTORY, need=Need.CREATE)),
    _file("mknod", _path(0, Change.ENTRY, need=Need.CREATE)),
    _file("mknodat", _at(0, Change.ENTRY, need=Need.CREATE)),
    _file("rename", _path(0, Change.ENTRY), _path(1, Change.ENTRY, need=Need.CREATE)),
    _file("renameat", _at(0, Change.ENTRY), _at(2, Change.ENTRY, need=Need.CREATE)),
    _file("renameat2", _at(0, Change.ENTRY), _at(2, Change.ENTRY, need=Need.CREATE)),
    # The source of a hard link counts too, because the new name would make it writable.
    _file("link", _path(0, need=Need.OWN), _path(1, Change.ENTRY, need=Need.CREATE)),
    _file("linkat", _at(0, need=Need.OWN), _at(2, Change.ENTRY, need=Need.CREATE)),
    _file("symlink", _path(1, Change.ENTRY, need=Need.CREATE)),
    _file("symlinkat", _at(1, Change.ENTRY, need=Need.CREATE)),
    _file("chmod", _path(0, need=Need.OWN)),
    _file("fchmod", _DESCRIPTOR),
    _file("fchmodat", _at(0, need=Need.OWN)),
    _file("fchmodat2", _at(0, flags=3, need=Need.OWN)),
    _file("chown", _path(0, need=Need.OWN)),
    _file("lchown", _path(0, Change.LINK, need=Need.OWN)),
    _file("fchown", _DESCRIPTOR),
    _file("fchownat", _at(0, flags=4, need=Need.OWN)),
    _file("utime", _path(0)),
    _file("utimes", _path(0)),
    _file("futimesat", _at(0)),
    _file("utimensat", _at(0, flags=3)),
    _file("setxattr", _path(0)),
    _file("lsetxattr", _path(0, Change.LINK)),
    _file("fsetxattr", _DESCRIPTOR),
    _file("removexattr", _path(0)),
    _file("lremovexattr", _path(0, Change.LINK)),
    _file("fremovexattr", _DESCRIPTOR),
    SystemCall("write", Resource.DISK),
    SystemCall("pwrite64", Resource.DISK),
    SystemCall("writev", Resource.DISK),
    SystemCall("pwritev", Resource.DISK),
    SystemCall("pwritev2", Resource.DISK),
    SystemCall("sendfile", Resource.DISK),
    SystemCall("copy_file_range", Resource.DISK),
    SystemCall("splice", Resource.DISK),
    SystemCall("fallocate", Resource.DISK),
    SystemCall("ftruncate", Resource.DISK),
    SystemCall("fsync", Resource.DISK),
    SystemCall("fdatasync", Resource.DISK),
    SystemCall("sync", Resource.DISK),
    SystemCall("syncfs", Resource.DISK),
    SystemCall("mmap", Resource.DISK, condition=Condition(3, _MAP_SHARED)),
    SystemCall("msync", Resource.DISK, condition=Condition(2, _MS_SYNC)),
    # `socket` itself is harmless. Libraries call it to find out whether the machine has IPv6.
    SystemCall("connect", Resource.NETWORK, target=1),
    SystemCall("bind", Resource.NETWORK, target=1),
    SystemCall("listen", Resource.NETWORK),
    SystemCall("sendto", Resource.NETWORK, target=4, condition=Condition(5, _ANY_BIT)),
    SystemCall("sendmsg", Resource.NETWORK, target=1),
    SystemCall("sendmmsg", Resource.NETWORK, target=1),
    SystemCall("clone", Resource.NEW_PROCESS, condition=Condition(0, _CLONE_THREAD, is_set=False)),
    SystemCall("fork", Resource.NEW_PROCESS),
    SystemCall("vfork", Resource.NEW_PROCESS),
    SystemCall("execve", Resource.NEW_PROCESS),
    SystemCall("execveat", Resource.NEW_PROCESS),
    # The signal 0 only asks whether a process exists.
    SystemCall("kill", Resource.SIGNAL, target=0, condition=Condition(1, _ANY_BIT)),
    SystemCall("tkill", Resource.SIGNAL, target=0),
    SystemCall("tgkill", Resource.SIGNAL, target=0),
    SystemCall("rt_sigqueueinfo", Resource.SIGNAL, target=0),
    SystemCall("rt_tgsigqueueinfo", Resource.SIGNAL, target=0),
    SystemCall("pidfd_send_signal", Resource.SIGNAL),
    # In these calls, the process id 0 means the caller.
    SystemCall("setpriority", Resource.OTHER_PROCESS, target=1, condition=Condition(1, _ANY_BIT)),
    SystemCall("sched_setaffinity", Resource.OTHER_PROCESS, target=0, condition=Condition(0, _ANY_BIT)),
    SystemCall("prlimit64", Resource.OTHER_PROCESS, target=0, condition=Condition(0, _ANY_BIT)),
    SystemCall("ptrace", Resource.OTHER_PROCESS),
    SystemCall("process_vm_writev", Resource.OTHER_PROCESS),
    SystemCall("shmget", Resource.MACHINE),
    SystemCall("semget", Resource.MACHINE),
    SystemCall("msgget", Resource.MACHINE),
    SystemCall("mq_open", Resource.MACHINE),
    SystemCall("mq_unlink", Resource.MACHINE),
    SystemCall("settimeofday", Resource.MACHINE),
    SystemCall("clock_settime", Resource.MACHINE),
    SystemCall("sethostname", Resource.MACHINE),
    SystemCall("mount", Resource.MACHINE),
    SystemCall("umount2", Resource.MACHINE),
    SystemCall("reboot", Resource.MACHINE),
)

HIDDEN_CALLS: Final = ("io_uring_setup", "clone3", "openat2", "setxattrat", "removexattrat")
"""Newer calls that bypass the table. They fail as on an old kernel, and libraries then use the calls above."""


def calls_by_number(architecture: str) -> dict[int, SystemCall]:
    """Index the table by call number, omitting calls that the architecture lacks."""
    numbers = numbers_on(architecture)
    return {numbers[call.name]: call for call in SYSTEM_CALLS if call.name in numbers}
