"""Make a program's directory listings and `os.access` independent of the real machine.

Listings are sorted, because their natural order depends on the file system. Paths in `/etc`, `/proc`
and `/sys` are simulated or hidden, as `system_files.py` decides.
"""

import glob
import os
import posix
import sys
from collections.abc import Iterator
from types import TracebackType
from typing import Any, Final, Self

from simharness.processes.program.guest.system_files import simulated_content

_real_listdir = os.listdir
_real_scandir = os.scandir
_real_access = os.access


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
    """Replacements for `os` functions. Like built-ins, bound methods are not rebound if a class stores them."""

    def listdir(self, path: Any = ".") -> list[Any]:
        """Return the names in a directory, sorted."""
        simulated_content(path)  # raises FileNotFoundError for a hidden system directory
        return sorted(_real_listdir(path))

    def scandir(self, path: Any = ".") -> SortedEntries:
        """Return the entries of a directory, sorted by name."""
        simulated_content(path)  # raises FileNotFoundError for a hidden system directory
        return SortedEntries(_real_scandir(path))

    def access(self, path: Any, mode: int, **named: Any) -> bool:
        """Return whether the program may use a file in this mode."""
        try:
            content = simulated_content(path)
        except FileNotFoundError:
            return False
        if content is None:
            return _real_access(path, mode, **named)
        return mode in {os.F_OK, os.R_OK}  # simulated files are read-only


FILES: Final = FileFunctions()


def install() -> None:
    """Replace the functions of `os`."""
    for module in (os, posix):
        vars(module).update(listdir=FILES.listdir, scandir=FILES.scandir, access=FILES.access)
    if sys.version_info[:2] == (3, 13):  # in this version, `Path.glob` keeps a reference to the real function
        glob._StringGlobber.scandir = FILES.scandir  # type: ignore[attr-defined]  # private, so it has no stub
