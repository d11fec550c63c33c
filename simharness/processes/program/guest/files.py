"""Files of a program. Directory listings are sorted."""

import glob
import os
import posix
import sys
from collections.abc import Iterator
from types import TracebackType
from typing import Any, Final, Self

from simharness.processes.program.guest.system_files import simulated_content

_listdir, _scandir, _access = os.listdir, os.scandir, os.access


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
    """Replacements for the functions of `os` that list directories."""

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


FILES: Final = FileFunctions()


def install() -> None:
    """Replace the functions of `os`."""
    for module in (os, posix):
        vars(module).update(listdir=FILES.listdir, scandir=FILES.scandir, access=FILES.access)
    if sys.version_info[:2] == (3, 13):  # its `Path.glob` has kept the original
        glob._StringGlobber.scandir = FILES.scandir  # type: ignore[attr-defined]  # private, so it has no stub
