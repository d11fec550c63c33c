"""Make `os.stat` deterministic: virtual timestamps, stable inode numbers, and a fixed owner.

A program's files are real, so the kernel stamps them with the real time. We correct that as follows:

- Files that Python has opened for writing are restamped with the virtual time at the end of each
  *turn*, which is when all threads wait and virtual time can advance.
- Files that C code, such as SQLite, has changed in the peer's directory are restamped when the
  program next calls `stat` on them.
- Files that predate the run report its start time, because their real times differ between checkouts.
"""

import os
import posix
import stat
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final
from zlib import crc32

from simharness.processes.containment.write_access import path_of
from simharness.processes.guest import real
from simharness.processes.guest.type_entries import replace_in_type
from simharness.processes.program.guest.machine import USER_ID
from simharness.processes.program.guest.system_files import simulated_content
from simharness.processes.shared.process_protocol import WALL_START_NS

_NS_PER_S: Final = 1_000_000_000
_BLOCK_BYTES: Final = 4096
_SECTORS_PER_BLOCK: Final = _BLOCK_BYTES // 512
"""`st_blocks` is measured in sectors of 512 bytes."""
_DEVICE_ID: Final = 1
_real_stat = os.stat
_real_fstat = os.fstat
_real_utime = os.utime


class Inodes:
    """Derives a file's inode number from the name under which the program first sees the file.

    Real inode numbers, and their reuse, depend on the file system. Using the name also lets a file
    keep its number when the program restarts.
    """

    def __init__(self) -> None:
        self._numbers: dict[tuple[int, int], int] = {}
        """Virtual inode numbers, by real (device, inode)."""
        self._deleted: dict[tuple[int, int], int] = {}
        """The same for unlinked files, which may still be open. A new file may reuse their real inode."""
        self._name_uses: Counter[str] = Counter()
        """How many files have had each name. This tells a replaced file from its predecessor."""

    def known_number(self, status: os.stat_result) -> int | None:
        """Return the number of the file with this real status, or None if it has none yet."""
        table = self._numbers if status.st_nlink else self._deleted
        return table.get((status.st_dev, status.st_ino))

    def assign(self, status: os.stat_result, name: str) -> int:
        """Give a number to the file with this real status. The name must be the same on each machine."""
        self._name_uses[name] += 1
        number = self._name_uses[name] << 32 | crc32(os.fsencode(name))
        table = self._numbers if status.st_nlink else self._deleted
        table[status.st_dev, status.st_ino] = number
        return number

    @contextmanager
    def removing(self, path: Any, dir_fd: int | None) -> Iterator[None]:
        """Forget the number of a file if the block removes its last name."""
        before = _real_status(path, dir_fd)
        yield
        if before is not None and (before.st_nlink == 1 or stat.S_ISDIR(before.st_mode)):
            key = (before.st_dev, before.st_ino)
            after = _real_status(path, dir_fd)
            self._deleted.pop(key, None)
            if key in self._numbers and (after is None or after.st_ino != before.st_ino):
                self._deleted[key] = self._numbers.pop(key)


def _real_status(path: Any, dir_fd: int | None) -> os.stat_result | None:
    with suppress(OSError):
        return _real_stat(path, dir_fd=dir_fd, follow_symlinks=False)
    return None


INODES: Final = Inodes()


class FileTimes:
    """Replacements for the `os` functions that read or write file times.

    A program calls `start` once, `opened` for each file it opens for writing, and `end_turn` after
    each turn. Before `start`, every file counts as older than the run.
    """

    def __init__(self) -> None:
        self._wall_ns: Callable[[], int] = lambda: WALL_START_NS
        self._directory = "(none)"
        """The peer's directory, with a final slash. Its path has no symbolic links."""
        self._real_start_ns = sys.maxsize
        """Real time at the start of the run."""
        self._open_for_writing: list[tuple[int, str]] = []
        """Descriptors and paths of files that were opened for writing."""

    def start(self, directory: str, wall_ns: Callable[[], int]) -> None:
        """Use the clock of a peer, whose files are in `directory`."""
        self._directory = f"{directory}/"
        self._wall_ns = wall_ns
        # The parent directory is created for this run and never changes, not even on a restart.
        self._real_start_ns = _real_stat(f"{directory}/..").st_ctime_ns

    def stat(self, path: Any, *, dir_fd: int | None = None, follow_symlinks: bool = True) -> os.stat_result:
        """Return the status of a file."""
        if follow_symlinks and simulated_content(path) is not None:
            return os.stat_result((stat.S_IFREG | 0o444, 1, 0, 1, 0, 0, 0, *[WALL_START_NS // _NS_PER_S] * 3))
        status = _real_stat(path, dir_fd=dir_fd, follow_symlinks=follow_symlinks)
        return self.with_virtual_times(status, path, dir_fd)

    def lstat(self, path: Any, *, dir_fd: int | None = None) -> os.stat_result:
        """Return the status of a file or symbolic link."""
        return self.stat(path, dir_fd=dir_fd, follow_symlinks=False)

    def fstat(self, fd: int) -> os.stat_result:
        """Return the status of an open file."""
        return self.with_virtual_times(_real_fstat(fd), fd)

    def utime(self, path: Any, times: Any = None, **named: Any) -> None:
        """Set the times of a file; without times, to the present."""
        if times is None and "ns" not in named:
            named["ns"] = (self._wall_ns(), self._wall_ns())
        _real_utime(path, times, **named)

    def opened(self, descriptor: int, path: Any, dir_fd: int | None = None) -> None:
        """Remember a file that was opened for writing."""
        self._open_for_writing.append((descriptor, _absolute_path(path, dir_fd)))

    def end_turn(self) -> None:
        """Stamp newly written files with the virtual time, and stop tracking those that are closed."""
        written = self._open_for_writing
        self._open_for_writing = []
        for descriptor, path in written:
            with suppress(OSError):  # the file may be gone, and the descriptor may be closed
                status = _real_stat(path)
                if stat.S_ISREG(status.st_mode) and self._is_real_timestamp(status.st_mtime_ns):
                    _real_utime(path, ns=(self._wall_ns(), self._wall_ns()))
                if _real_fstat(descriptor).st_ino == status.st_ino:
                    self._open_for_writing.append((descriptor, path))

    def with_virtual_times(self, status: os.stat_result, path: Any, dir_fd: int | None = None) -> os.stat_result:
        """Convert a real status into the one that the program sees. This may restamp the file."""
        accessed_ns = status.st_atime_ns
        modified_ns = status.st_mtime_ns
        if status.st_ctime_ns < self._real_start_ns:
            accessed_ns = modified_ns = WALL_START_NS
        elif self._is_real_timestamp(modified_ns):
            modified_ns = self._wall_ns()
            with suppress(OSError):
                self._restamp_if_own(_absolute_path(path, dir_fd), status, modified_ns)
        if self._is_real_timestamp(accessed_ns):
            accessed_ns = modified_ns

        inode = INODES.known_number(status)
        if inode is None:
            inode = INODES.assign(status, self._portable_name(status, path, dir_fd))
        links = status.st_nlink
        size = status.st_size
        if stat.S_ISDIR(status.st_mode):
            # File systems disagree on both values for directories.
            links = 2
            size = _BLOCK_BYTES
        blocks = (size + _BLOCK_BYTES - 1) // _BLOCK_BYTES

        # A `stat_result` is built from ten positional fields and a dict of platform-specific extras.
        # The pickle protocol gives us that dict.
        reduced: Any = status.__reduce__()
        _, (_, extras) = reduced
        times = {"atime": accessed_ns, "mtime": modified_ns, "ctime": modified_ns}
        for name, time_ns in times.items():
            extras[f"st_{name}"] = time_ns / _NS_PER_S
            extras[f"st_{name}_ns"] = time_ns
        extras["st_blksize"] = _BLOCK_BYTES
        extras["st_blocks"] = blocks * _SECTORS_PER_BLOCK
        seconds = [time_ns // _NS_PER_S for time_ns in times.values()]
        return os.stat_result((status.st_mode, inode, _DEVICE_ID, links, USER_ID, USER_ID, size, *seconds), extras)

    def _portable_name(self, status: os.stat_result, path: Any, dir_fd: int | None) -> str:
        """Return a path relative to the peer's directory. Other paths vary between machines, and give ""."""
        with suppress(OSError):
            absolute = f"{_absolute_path(path, dir_fd)}/"
            if status.st_nlink and absolute.startswith(self._directory):
                return f"./{absolute.removeprefix(self._directory)}"
        return ""

    def _restamp_if_own(self, path: str, status: os.stat_result, time_ns: int) -> None:
        """Set the time of a file in the peer's directory. Files outside may belong to others."""
        follows = not stat.S_ISLNK(status.st_mode)
        if f"{path}/".startswith(self._directory) and _real_stat(path, follow_symlinks=follows).st_ino == status.st_ino:
            _real_utime(path, ns=(time_ns, time_ns), follow_symlinks=follows)

    def _is_real_timestamp(self, time_ns: int) -> bool:
        """Return whether the real system has set this time during the run."""
        return self._real_start_ns <= time_ns <= real.time_ns()


def _absolute_path(path: Any, dir_fd: int | None) -> str:
    if isinstance(path, int):
        return path_of(path)
    directory = "." if dir_fd is None else path_of(dir_fd)
    return os.path.abspath(os.path.join(directory, os.fsdecode(path)))  # noqa: PTH100, PTH118  # must stay a string


FILE_TIMES: Final = FileTimes()


def install() -> None:
    """Replace the functions of `os`. `posix.stat` stays real, as imports use it to detect stale bytecode."""
    replaced: dict[str, Any] = {name: getattr(FILE_TIMES, name) for name in ("stat", "lstat", "fstat", "utime")}
    for name in ("rename", "replace"):
        replaced[name] = _wrap_rename(getattr(os, name))
    for name in ("remove", "unlink", "rmdir"):
        replaced[name] = _wrap_remove(getattr(os, name))
    for name, function in replaced.items():
        for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            if getattr(os, name) in supported:
                supported.add(function)
    vars(os).update(replaced)
    posix.fstat = FILE_TIMES.fstat  # `descriptors` replaces it once more
    entry_status = os.DirEntry.stat

    def status_of_entry(entry: "os.DirEntry[Any]", *, follow_symlinks: bool = True) -> os.stat_result:
        status = entry_status(entry, follow_symlinks=follow_symlinks)
        return FILE_TIMES.with_virtual_times(status, entry.path)

    replace_in_type(
        os.DirEntry, {"stat": status_of_entry, "inode": lambda entry: entry.stat(follow_symlinks=False).st_ino}
    )


def _wrap_rename(function: Callable[..., None]) -> Callable[..., None]:
    """Wrap `rename` or `replace`. Written files are tracked by path, so they must be stamped first."""

    def rename(src: Any, dst: Any, **named: Any) -> None:
        FILE_TIMES.end_turn()
        with INODES.removing(dst, named.get("dst_dir_fd")):
            function(src, dst, **named)

    return rename


def _wrap_remove(function: Callable[..., None]) -> Callable[..., None]:
    """Return a function that removes a name, and forgets the inode number of a file that is then gone."""

    def remove(path: Any, *, dir_fd: int | None = None) -> None:
        with INODES.removing(path, dir_fd):
            function(path, dir_fd=dir_fd)

    return staticmethod(remove)  # like the original, it does not become a method when a class stores it
