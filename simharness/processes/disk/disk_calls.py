"""The disk of a program: applies the faults of the machine's disk to system calls, and keeps the undo log (ruling PD1).

It sees the calls of C code too, such as those of SQLite. Only the peer's own directory is on this disk.
"""

import os
import stat
import struct
from collections.abc import Callable  # loaded anyway
from pathlib import Path
from typing import Final, NamedTuple

from simharness.processes.containment.system_calls import CallingThread, SystemCall
from simharness.processes.disk.power_loss import UndoLog
from simharness.processes.shared.outside import require_space
from simharness.simulator.disk.interface import SyncFailedError

PROJECT_CHANGES: Final = "/.project"
"""Where the disk of an executable keeps its changes to `directory`. The real path would make digests depend on the machine."""
_COPIES: Final = {"sendfile": 0, "copy_file_range": 2, "splice": 2, "fallocate": 0}
"""Calls that write no bytes of the process, with the index of the descriptor."""
_NAMINGS: Final = ("rename", "link", "symlink", "unlink", "mkdir", "mknod")
_OPEN_FLAGS: Final = {"open": 1, "openat": 2}
_NO_OFFSET: Final = 2**64 - 1
_RWF_SYNCS, _RWF_APPEND = 0b110, 0x10
_PROT_WRITE: Final = 2
_VECTOR: Final = struct.Struct("=QQ")
_MAX_VECTORS: Final = 1024
_FDINFO_BYTES: Final = 128


class FileChange(NamedTuple):
    """A change that a process is about to make."""

    kind: str
    """Such as `write` or `rename`, as `CrashableDisk.before_change` gets it."""
    path: str
    """As the process sees it, from its working directory if it is below that. Of a rename, the new one. Empty without a name."""
    is_scheduled: bool
    """See `CallingThread`."""
    is_temporary: bool
    """Whether the file was created with `O_EXCL`. All makers of temporary files do that, and their names are random."""


BeforeChange = Callable[[FileChange], None]


class ProcessStoppedError(BaseException):
    """A process must not make a change of a file, or run any further, because a fault kills it there. Its machine stays up."""


class ProgramDisk:
    """The directory of one peer, for all its processes. `home` is their first working directory, as a path below it."""

    def __init__(self, directory: Path, scratch: Path, home: str = "") -> None:
        self.log = UndoLog(directory, scratch)
        self.before_change: BeforeChange | None = None
        """It may raise `ProcessStoppedError`, or what `CrashableDisk.before_change` raises."""
        self.temporary_paths: dict[str, None] = {}
        self._prefix, self._home = f"{directory}/", f"{home}/"
        self._root = str(directory.parent)  # a process may remove its own directory
        self._is_scheduled = True
        """That of the current caller."""

    def _announce(self, kind: str, path: Path | None) -> None:
        """Call `before_change`. The path may be the link to an open file in `/proc`."""
        require_space(self._root)  # after a failed write, a process may free the space in the same turn
        if self.before_change is None:
            return
        real = "" if path is None else str(path)
        if real and not real.startswith(self._prefix):
            real = os.readlink(real)  # noqa: PTH115  # faster
        # No later process finds a file without a name, so a kill between its changes shows nothing.
        real = "" if real.endswith(" (deleted)") else real
        own = real[len(self._prefix) - 1 :]
        if self._home != "/" and f"{own}/".startswith(f"{PROJECT_CHANGES}/"):
            own = self._home[:-1] + own.removeprefix(PROJECT_CHANGES)
        name = "." if real and f"{own}/" == self._home else own.removeprefix(self._home)
        name = name.encode("ascii", "replace").decode()  # a name need not be UTF-8
        self.before_change(FileChange(kind, name, self._is_scheduled, real in self.temporary_paths))

    def before_path_call(self, call: SystemCall, caller: CallingThread, paths: list[str]) -> None:
        """Prepare for a call with these paths, which have no symbolic links.

        Raises:
            DiskError: If a fault refuses the call.
            PowerLostError: If the power fails before it.
            ProcessStoppedError: If the process dies before it.
        """
        self._is_scheduled = caller.is_scheduled
        own = [Path(path) for path in paths if path.startswith(self._prefix)]
        change = call.name.removesuffix("2").removesuffix("at").replace("rmdir", "unlink")  # ARM64 has only `unlinkat`
        if own and change in _NAMINGS:
            self._announce(change, own[-1])
            if change == "link":
                self.log.before_naming(own[-1], is_nameless=not os.path.lexists(paths[0]))
            else:
                self.log.before_naming(*own)
        elif own and call.name == "truncate" and os.path.isfile(own[0]):  # noqa: PTH113  # it raises no error
            self._resize(own[0], caller.arguments[1])
        elif own and call.name in {*_OPEN_FLAGS, "creat"}:
            flags = caller.arguments[_OPEN_FLAGS[call.name]] if call.name in _OPEN_FLAGS else os.O_CREAT | os.O_TRUNC
            if flags & os.O_CREAT and not os.path.lexists(own[0]):
                if flags & os.O_EXCL:
                    self.temporary_paths[str(own[0])] = None
                self._announce("create", own[0])
                self.log.before_naming(own[0])
            elif flags & os.O_TRUNC and not flags & os.O_EXCL and os.path.isfile(own[0]):  # noqa: PTH113  # as above
                self._resize(own[0], 0)

    def before_descriptor_call(self, call: SystemCall, caller: CallingThread) -> bool:
        """Prepare for a call on an open file. Return whether the call is done: no real sync is needed.

        Raises:
            DiskError: If a fault refuses the call.
            PowerLostError: If the power fails before it.
            ProcessStoppedError: If the process dies before it.
        """
        name, arguments, self._is_scheduled = call.name, caller.arguments, caller.is_scheduled
        if name in {"sync", "syncfs"}:
            self._sync_all(can_fail=name == "syncfs")
            return True
        if name == "msync":
            mapped = self._mapped_file(caller)
            return mapped is not None and self._sync(mapped[0], mapped[0].stat(), (mapped[1], mapped[1] + arguments[1]))
        descriptor = caller.integer(4 if name == "mmap" else _COPIES.get(name, 0))
        path = Path(f"/proc/{caller.pid}/fd/{descriptor}")
        try:
            is_own, status = f"{os.readlink(path)}/".startswith(self._prefix), path.stat()  # noqa: PTH115  # faster
        except OSError:
            return False
        if is_own and name in {"fsync", "fdatasync"}:
            return self._sync(path, status)
        if is_own and stat.S_ISREG(status.st_mode):
            self._change(name, caller, descriptor, path, status)
        return False

    def sync_directory(self, path: Path) -> None:
        """Sync a directory of the disk that the caller has not opened itself."""
        self._sync(path, path.stat())

    def before_writable(self, pid: int, start: int, end: int) -> None:
        """Prepare for an `mprotect` that lets a process write to the addresses [start, end)."""
        for line in Path(f"/proc/{pid}/maps").read_bytes().splitlines():
            addresses, rights, *_, name = line.split(maxsplit=5)
            low, high = (int(address, 16) for address in addresses.split(b"-"))
            if low < end and start < high and rights.endswith(b"s") and name.startswith(os.fsencode(self._prefix)):
                path = Path(os.fsdecode(name))
                if path.is_file():
                    self.log.inode(path.stat()).before_map(path)

    def _change(self, name: str, caller: CallingThread, descriptor: int, path: Path, status: os.stat_result) -> None:
        with open(f"/proc/{caller.pid}/fdinfo/{descriptor}", "rb", buffering=0) as file:  # noqa: PTH123  # faster
            _, position, _, octal_flags, *_ = file.read(_FDINFO_BYTES).split()
        flags = int(octal_flags, 8)
        if flags & os.O_ACCMODE == os.O_RDONLY:  # the system refuses the call before it reaches the disk
            return
        if name == "mmap":
            if caller.arguments[2] & _PROT_WRITE:
                self.log.inode(status).before_map(path)
        elif name == "ftruncate":
            self._resize(path, caller.arguments[1])
        else:
            self._write(name, caller, path, int(position), flags)

    def _write(self, name: str, caller: CallingThread, path: Path, position: int, flags: int) -> None:
        status, more_flags = path.stat(), caller.arguments[5] if name == "pwritev2" else 0
        start, length = _written_range(name, caller, position, status.st_size)
        if _is_empty_copy(name, caller) if name in _COPIES else not length:
            return
        self._announce("write", path)
        if flags & os.O_APPEND or more_flags & _RWF_APPEND:
            start = status.st_size
        # The undo log takes as much space for old bytes as the file does for new ones.
        require_space(self._root, 0 if name in _COPIES else length)
        inode = self.log.inode(status)
        inode.before_write(path, start, start + length)
        if flags & os.O_DSYNC or more_flags & _RWF_SYNCS:  # `O_SYNC` includes this bit
            inode.is_mapped = False  # the sync comes before the write, so a copy would lack the new bytes
            self._sync(path, status)

    def _resize(self, path: Path, size: int) -> None:
        self._announce("truncate", path)
        self.log.inode(path.stat()).before_resize(path, size)

    def _sync(self, path: Path, status: os.stat_result, only: tuple[int, int] | None = None) -> bool:
        """Sync a file or a directory, or `only` the bytes from one offset to another."""
        is_directory = stat.S_ISDIR(status.st_mode)
        if not (is_directory or stat.S_ISREG(status.st_mode)):
            return False
        inode = self.log.inode(status)
        try:
            self._announce("sync_dir" if is_directory else "sync", path)
        except SyncFailedError:
            inode.fail_sync()
            raise
        if only is None:
            inode.sync(path)
        else:
            inode.sync_pages(path, *only)
        self.log.sync_names(inode)
        return True

    def _sync_all(self, *, can_fail: bool) -> None:
        try:
            self._announce("sync", None)
        except SyncFailedError:
            if can_fail:
                raise
        self.log.sync_all()

    def _mapped_file(self, caller: CallingThread) -> tuple[Path, int] | None:
        """Return the file of the peer at the address that is the first argument, and the offset in it."""
        for line in Path(f"/proc/{caller.pid}/maps").read_bytes().splitlines():
            addresses, _, offset, *_, name = line.split(maxsplit=5)
            start, end = (int(address, 16) for address in addresses.split(b"-"))
            if start <= caller.arguments[0] < end and (path := os.fsdecode(name)).startswith(self._prefix):
                return (Path(path), int(offset, 16) + caller.arguments[0] - start) if Path(path).exists() else None
        return None


def _is_empty_copy(name: str, caller: CallingThread) -> bool:
    """Tell whether one of `_COPIES` has a length of 0, or an empty file as its source."""
    if not caller.arguments[3 if name in {"sendfile", "fallocate"} else 4]:
        return True
    source = Path(f"/proc/{caller.pid}/fd/{caller.integer(1 if name == 'sendfile' else 0)}")
    return name != "fallocate" and source.is_file() and not source.stat().st_size


def _written_range(name: str, caller: CallingThread, position: int, size: int) -> tuple[int, int]:
    """Return the offset and the length of a write. For a copy it is all that the file has, which includes what is overwritten."""
    if name in _COPIES:
        return 0, size
    arguments = caller.arguments
    start = position if name in {"write", "writev"} or arguments[3] == _NO_OFFSET else arguments[3]
    if name in {"write", "pwrite64"}:
        return start, arguments[2]
    vectors = caller.read(arguments[1], min(arguments[2], _MAX_VECTORS) * _VECTOR.size)
    return start, sum(length for _, length in _VECTOR.iter_unpack(vectors))
