"""Make file permissions apply to simulated processes, even when root runs the tests.

A simulated process is meant to be an ordinary user. Root bypasses permission checks through three
Linux capabilities, called *overrides* here (capabilities(7)). A process drops them for good with
`drop_overrides`. The tracer suspends them with `without_overrides` while it acts for a process.
Both functions do nothing if we did not have the overrides at import time.
"""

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

_OVERRIDE_CAPABILITIES: Final = (1, 2, 3)
"""CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH and CAP_FOWNER."""
_OVERRIDE_MASK: Final = sum(1 << number for number in _OVERRIDE_CAPABILITIES)
_PR_CAPBSET_DROP: Final = 24
_HEADER: Final = (ctypes.c_uint32 * 2)(0x20080522, 0)
"""The header for `capget` and `capset`: _LINUX_CAPABILITY_VERSION_3, and pid 0 for the calling thread."""
_Sets: Final = ctypes.c_uint32 * 6
"""The low 32 bits of the effective, permitted and inheritable sets, followed by their high 32 bits."""
_EFFECTIVE: Final = 0
_PERMITTED: Final = 1
_INHERITABLE: Final = 2
_INITIAL_SETS: Final = _Sets()
if IS_SUPPORTED:
    LIBC.capget(_HEADER, _INITIAL_SETS)
_HAS_OVERRIDES: Final = bool(_INITIAL_SETS[_EFFECTIVE] & _OVERRIDE_MASK)
_REAL_USER: Final = os.geteuid()


def drop_overrides(project: Iterable[str], writable: Iterable[str]) -> None:
    """Permanently drop the overrides of this thread, and of all threads and processes that it starts.

    Keep them if they are needed to read Python or the `project` directories, or to write the `writable`
    paths. That happens under `sudo` in another user's private home directory.
    """
    if not _HAS_OVERRIDES:
        return
    if not all(_is_accessible(path, stat.S_IROTH) for path in (realpath(sys.base_prefix), *project)):
        return
    if not all(_is_accessible(path, stat.S_IWOTH) for path in writable):
        return
    # Drop them from the bounding set first. Otherwise `execve` counts as gaining privileges, and Linux
    # turns address randomisation back on, even under `no_new_privs`.
    for capability in _OVERRIDE_CAPABILITIES:
        if LIBC.prctl(_PR_CAPBSET_DROP, *map(ctypes.c_ulong, (capability, 0, 0, 0))) != 0:
            return
    _set_without_overrides(_EFFECTIVE, _PERMITTED, _INHERITABLE)


@contextmanager
def without_overrides() -> Iterator[None]:
    """Suspend the overrides of this thread for the duration of a block."""
    if not _HAS_OVERRIDES:
        yield
        return
    _set_without_overrides(_EFFECTIVE)
    try:
        yield
    finally:
        LIBC.capset(_HEADER, _INITIAL_SETS)


def _set_without_overrides(*indices: int) -> None:
    """Set this thread's capabilities to the initial sets, minus the overrides in the sets at `indices`."""
    sets = _Sets(*_INITIAL_SETS)
    for index in indices:
        sets[index] &= ~_OVERRIDE_MASK
    LIBC.capset(_HEADER, sets)


def _is_accessible(path: str, right: int) -> bool:
    """Return whether we can traverse the parents of `path` and use `right` on it, without overrides."""
    return _permits(path, right) and all(_permits(str(parent), stat.S_IXOTH) for parent in PurePath(path).parents)


def _permits(path: str, right: int) -> bool:
    """Return whether `path` is missing, belongs to us, or has the mode bit `right`. Groups are ignored."""
    return not exists(path) or lstat(path).st_uid == _REAL_USER or bool(lstat(path).st_mode & right)
