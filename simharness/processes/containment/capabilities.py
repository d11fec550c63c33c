"""Takes from root the capabilities that override the modes of files. A peer is an ordinary user, also if root runs the test."""

import ctypes
import os
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from os.path import realpath
from pathlib import PurePath
from posix import lstat  # programs get a replacement, which hides the owner
from typing import Final

from simharness.processes.containment.confinement import IS_SUPPORTED, LIBC
from simharness.processes.containment.write_access import exists

_NUMBERS: Final = (1, 2, 3)
"""CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH and CAP_FOWNER."""
_OVERRIDES: Final = sum(1 << number for number in _NUMBERS)
_PR_CAPBSET_DROP: Final = 24
_HEADER: Final = (ctypes.c_uint32 * 2)(0x20080522, 0)
"""Version 3 of the interface, and the calling thread."""
_Sets: Final = ctypes.c_uint32 * 6
"""The effective, permitted and inheritable set: first their lower halves, then their upper ones."""
_EFFECTIVE, _PERMITTED, _INHERITABLE = 0, 1, 2
_AT_START: Final = _Sets()
if IS_SUPPORTED:
    LIBC.capget(_HEADER, _AT_START)
_HAS_OVERRIDES: Final = bool(_AT_START[_EFFECTIVE] & _OVERRIDES)
_REAL_USER: Final = os.geteuid()


def drop_overrides(project: Iterable[str], writable: Iterable[str]) -> None:
    """Let the modes of files apply to this thread, and to all that it starts.

    Nothing changes if the thread needs the capabilities to reach Python or these real paths, as under `sudo` in a private home.
    """
    if not _HAS_OVERRIDES:
        return
    readable = all(_allows(path, stat.S_IROTH) for path in (realpath(sys.base_prefix), *project))
    if not (readable and all(_allows(path, stat.S_IWOTH) for path in writable)):
        return
    # Root regains its bounding set at `execve`. Linux then turns random addresses on again, even under `no_new_privs`.
    if all(LIBC.prctl(_PR_CAPBSET_DROP, *map(ctypes.c_ulong, (number, 0, 0, 0))) == 0 for number in _NUMBERS):
        _set_without_overrides(_EFFECTIVE, _PERMITTED, _INHERITABLE)


@contextmanager
def without_overrides() -> Iterator[None]:
    """Let the modes of files apply in a block, in which the tracer makes a call for a guest."""
    if not _HAS_OVERRIDES:
        yield
        return
    _set_without_overrides(_EFFECTIVE)
    try:
        yield
    finally:
        _set_without_overrides()


def _set_without_overrides(*indices: int) -> None:
    sets = _Sets(*_AT_START)
    for index in indices:
        sets[index] &= ~_OVERRIDES
    LIBC.capset(_HEADER, sets)


def _allows(path: str, right: int) -> bool:
    """Tell whether the real user owns a path or has the right of others to it, and can pass its parents in the same way."""
    needs = [(path, right), *[(str(parent), stat.S_IXOTH) for parent in PurePath(path).parents]]
    return all(lstat(name).st_uid == _REAL_USER or lstat(name).st_mode & bit for name, bit in needs if exists(name))
