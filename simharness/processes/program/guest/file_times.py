"""The status of a program's files: times from its virtual clock, and nothing that depends on the real file system.

The real system gives a changed file its own time. At the end of each turn, the files that were written get the virtual time. Other
changes, such as those by SQLite, count from the time at which the program first sees them. Files that have not changed since the
start of the run are as old as the run, because their real times differ between copies of a project.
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

_NS: Final = 1_000_000_000
_BLOCK_BYTES: Final = 4096
_stat, _fstat, _utime = os.stat, os.fstat, os.utime


class Inodes:
    """Numbers each file by the name under which the program first sees it.

    Real numbers, and their reuse, depend on the file system. This way a file also keeps its number when the program restarts.
    """

    def __init__(self) -> None:
        self._numbers: dict[tuple[int, int], int] = {}
        self._deleted: dict[tuple[int, int], int] = {}
        """The numbers of files that have no name. They may still be open."""
        self._uses: Counter[str] = Counter()

    def known_number(self, status: os.stat_result) -> int | None:
        """Return the number of the file with this real status, or None if it has none yet."""
        return (self._numbers if status.st_nlink else self._deleted).get((status.st_dev, status.st_ino))

    def assign(self, status: os.stat_result, name: str) -> int:
        """Give a number to the file with this real status. The name must be the same on each machine."""
        self._uses[name] += 1
        number = self._uses[name] << 32 | crc32(os.fsencode(name))
        (self._numbers if status.st_nlink else self._deleted)[status.st_dev, status.st_ino] = number
        return number

    @contextmanager
    def removing(self, path: Any, dir_fd: int | None) -> Iterator[None]:
        """Forget the number of a file if the block removes its last name."""
        before = _real_status(path, dir_fd)
        yield
        if before is not None and (before.st_nlink == 1 or stat.S_ISDIR(before.st_mode)):
            key, after = (before.st_dev, before.st_ino), _real_status(path, dir_fd)
            self._deleted.pop(key, None)
            if key in self._numbers and (after is None or after.st_ino != before.st_ino):
                self._deleted[key] = self._numbers.pop(key)


def _real_status(path: Any, dir_fd: int | None) -> os.stat_result | None:
    with suppress(OSError):
        return _stat(path, dir_fd=dir_fd, follow_symlinks=False)
    return None


INODES: Final = Inodes()


class FileTimes:
    """Replacements for the functions of `os` that read or write file times."""

    def __init__(self) -> None:
        self._wall_ns: Callable[[], int] = lambda: WALL_START_NS
        self._directory = "(none)"
        """The peer's directory, with a final slash. Its path has no symbolic links."""
        self._since_ns = sys.maxsize
        """Real time at the start of the run."""
        self._written: list[tuple[int, str]] = []
        """Descriptors and paths of files that were opened for writing."""

    def start(self, directory: str, wall_ns: Callable[[], int]) -> None:
        """Use the clock of a peer, whose files are in `directory`."""
        self._directory = f"{directory}/"
        self._wall_ns = wall_ns
        self._since_ns = _stat(f"{directory}/..").st_ctime_ns  # it has not changed since the start of the run

    def stat(self, path: Any, *, dir_fd: int | None = None, follow_symlinks: bool = True) -> os.stat_result:
        """Return the status of a file."""
        if follow_symlinks and simulated_content(path) is not None:
            return os.stat_result((stat.S_IFREG | 0o444, 1, 0, 1, 0, 0, 0, *[WALL_START_NS // _NS] * 3))
        status = _stat(path, dir_fd=dir_fd, follow_symlinks=follow_symlinks)
        return self.with_virtual_times(status, path, dir_fd)

    def lstat(self, path: Any, *, dir_fd: int | None = None) -> os.stat_result:
        """Return the status of a file or symbolic link."""
        return self.stat(path, dir_fd=dir_fd, follow_symlinks=False)

    def fstat(self, fd: int) -> os.stat_result:
        """Return the status of an open file."""
        return self.with_virtual_times(_fstat(fd), fd)

    def utime(self, path: Any, times: Any = None, **named: Any) -> None:
        """Set the times of a file; without times, to the present."""
        if times is None and "ns" not in named:
            named["ns"] = (self._wall_ns(), self._wall_ns())
        _utime(path, times, **named)

    def opened(self, descriptor: int, path: Any, dir_fd: int | None = None) -> None:
        """Remember a file that was opened for writing."""
        self._written.append((descriptor, _absolute(path, dir_fd)))

    def end_turn(self) -> None:
        """Give the files that were written in this turn the present time."""
        written, self._written = self._written, []
        for descriptor, path in written:
            with suppress(OSError):  # the file may be gone, and the descriptor may be closed
                status = _stat(path)
                if stat.S_ISREG(status.st_mode) and self._is_real(status.st_mtime_ns):
                    _utime(path, ns=(self._wall_ns(), self._wall_ns()))
                if _fstat(descriptor).st_ino == status.st_ino:
                    self._written.append((descriptor, path))

    def with_virtual_times(self, status: os.stat_result, path: Any, dir_fd: int | None = None) -> os.stat_result:
        """Return the status of a file with its virtual times."""
        accessed_ns, modified_ns = status.st_atime_ns, status.st_mtime_ns
        if status.st_ctime_ns < self._since_ns:
            accessed_ns = modified_ns = WALL_START_NS
        elif self._is_real(modified_ns):
            modified_ns = self._wall_ns()
            with suppress(OSError):
                self._set_own(_absolute(path, dir_fd), status, modified_ns)
        if self._is_real(accessed_ns):
            accessed_ns = modified_ns
        reduced: Any = status.__reduce__()
        named = reduced[1][1]
        times = {"atime": accessed_ns, "mtime": modified_ns, "ctime": modified_ns}
        for name, time_ns in times.items():
            named |= {f"st_{name}": time_ns / _NS, f"st_{name}_ns": time_ns}
        inode = INODES.known_number(status) or INODES.assign(status, self._portable_name(status, path, dir_fd))
        links, size = (2, _BLOCK_BYTES) if stat.S_ISDIR(status.st_mode) else (status.st_nlink, status.st_size)
        named |= {"st_blksize": _BLOCK_BYTES, "st_blocks": -(-size // _BLOCK_BYTES) * 8}  # in units of 512 bytes
        fields = status.st_mode, inode, 1, links, USER_ID, USER_ID, size
        return os.stat_result((*fields, *(time_ns // _NS for time_ns in times.values())), named)

    def _portable_name(self, status: os.stat_result, path: Any, dir_fd: int | None) -> str:
        """Return the path of a file below the peer's directory. All other files have one name, because their paths differ."""
        with suppress(OSError):
            absolute = f"{_absolute(path, dir_fd)}/"
            if status.st_nlink and absolute.startswith(self._directory):
                return f"./{absolute.removeprefix(self._directory)}"
        return ""

    def _set_own(self, path: str, status: os.stat_result, time_ns: int) -> None:
        """Set the time of a file in the peer's directory. Files outside may belong to others."""
        follows = not stat.S_ISLNK(status.st_mode)
        if f"{path}/".startswith(self._directory) and _stat(path, follow_symlinks=follows).st_ino == status.st_ino:
            _utime(path, ns=(time_ns, time_ns), follow_symlinks=follows)

    def _is_real(self, time_ns: int) -> bool:
        """Return whether the real system has set this time during the run."""
        return self._since_ns <= time_ns <= real.time_ns()


def _absolute(path: Any, dir_fd: int | None) -> str:
    if isinstance(path, int):
        return path_of(path)
    directory = "." if dir_fd is None else path_of(dir_fd)
    return os.path.abspath(os.path.join(directory, os.fsdecode(path)))  # noqa: PTH100, PTH118  # it stays a text


FILE_TIMES: Final = FileTimes()


def install() -> None:
    """Replace the functions of `os`. The module `posix` keeps its own, with which Python finds outdated compiled modules."""
    replaced: dict[str, Any] = {name: getattr(FILE_TIMES, name) for name in ("stat", "lstat", "fstat", "utime")}
    for name in ("rename", "replace"):
        replaced[name] = _after_end_of_turn(getattr(os, name))
    for name in ("remove", "unlink", "rmdir"):
        replaced[name] = _forgetting_inode(getattr(os, name))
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


def _after_end_of_turn(function: Callable[..., None]) -> Callable[..., None]:
    """Return a function that first sets the times of written files, because it changes their paths."""

    def rename(source: Any, target: Any, **named: Any) -> None:
        FILE_TIMES.end_turn()
        with INODES.removing(target, named.get("dst_dir_fd")):
            function(source, target, **named)

    return rename


def _forgetting_inode(function: Callable[..., None]) -> Callable[..., None]:
    """Return a function that removes a name, and forgets the inode number of a file that is then gone."""

    def remove(path: Any, *, dir_fd: int | None = None) -> None:
        with INODES.removing(path, dir_fd):
            function(path, dir_fd=dir_fd)

    return staticmethod(remove)  # like the original, it does not become a method when a class stores it
