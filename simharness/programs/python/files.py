"""Files of a program. Directory listings are sorted, and synced data is copied, so that a power loss can be simulated."""

import glob
import mmap
import os
import posix
import stat
import sys
from collections.abc import Iterator
from types import TracebackType
from typing import Any, Final, Self

from simharness.programs.power_loss import keep_always, keep_synced
from simharness.programs.python.system_files import simulated_content

_listdir, _scandir, _fstat, _access = os.listdir, os.scandir, os.fstat, os.access


class SortedEntries:
    """The result of `os.scandir`, sorted by name."""

    def __init__(self, entries: Any) -> None:
        with entries:
            self._entries: Iterator[os.DirEntry[Any]] = iter(sorted(entries, key=lambda entry: entry.name))

    def __iter__(self) -> Iterator[os.DirEntry[Any]]:
        return self

    def __next__(self) -> os.DirEntry[Any]:
        return next(self._entries)

    def close(self) -> None:
        """Do nothing: all entries were read at the start."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()


class FileFunctions:
    """Replacements for the functions of `os` that list directories and sync files."""

    def __init__(self) -> None:
        self.copies = ""
        """Directory for copies of synced files. Empty if the peer never loses power."""

    def listdir(self, path: Any = ".") -> list[Any]:
        """Return the names in a directory, sorted."""
        simulated_content(path)  # raises for a directory of the system
        return sorted(_listdir(path))

    def scandir(self, path: Any = ".") -> SortedEntries:
        """Return the entries of a directory, sorted by name."""
        simulated_content(path)  # raises for a directory of the system
        return SortedEntries(_scandir(path))

    def access(self, path: Any, mode: int, **named: Any) -> bool:
        """Return whether the program may use a file in this mode."""
        try:
            return _access(path, mode, **named) if simulated_content(path) is None else mode in {os.F_OK, os.R_OK}
        except FileNotFoundError:
            return False

    def opened(self, descriptor: int, flags: int) -> None:
        """Notice a file that was opened for synchronous writes."""
        if flags & (os.O_SYNC | os.O_DSYNC) and self.copies and stat.S_ISREG(_fstat(descriptor).st_mode):
            keep_always(descriptor, self.copies)

    def fsync(self, fd: Any) -> None:
        """Make the content of a file durable."""
        descriptor = fd if isinstance(fd, int) else fd.fileno()
        if stat.S_ISREG(_fstat(descriptor).st_mode) and self.copies:
            keep_synced(descriptor, self.copies)


FILES: Final = FileFunctions()


class DurableMap(mmap.mmap):
    """A memory map whose `flush` makes the file durable."""

    _descriptor: int | None = None

    def __new__(cls, fileno: int, length: int, *args: Any, **kwargs: Any) -> Self:
        """Map a file, or memory if `fileno` is -1."""
        new = super().__new__(cls, fileno, length, *args, **kwargs)
        if fileno >= 0 and FILES.copies:
            new._descriptor = os.dup(fileno)
        return new

    def flush(self, *args: Any) -> None:
        """Make the content durable."""
        del args
        if self._descriptor is not None:
            FILES.fsync(self._descriptor)

    def close(self) -> None:
        """Release the map and its descriptor."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
        super().close()


def install() -> None:
    """Replace the functions of `os`, and `mmap.mmap`."""
    for module in (os, posix):
        vars(module).update(listdir=FILES.listdir, scandir=FILES.scandir, access=FILES.access)
    os.fsync = os.fdatasync = FILES.fsync
    if sys.version_info[:2] == (3, 13):  # its `Path.glob` has kept the original
        glob._StringGlobber.scandir = FILES.scandir  # type: ignore[attr-defined]  # private, so it has no stub
    mmap.mmap = DurableMap  # type: ignore[misc]  # a stand-in
