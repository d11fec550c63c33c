"""Read file locks for a snapshot, and take them again in its copies.

`open_files.py` saves the locks that `/proc/PID/fdinfo` lists for a descriptor. A lock can also
outlive all its descriptors, because a mapping keeps the open file alive. `mappings.py` finds such
locks with `probe_locks`.
"""

import fcntl
import os
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from simharness.processes.tracer.abi.fcntl import F_OFD_GETLK, F_OFD_SETLK, F_UNLCK, Flock
from simharness.processes.tracer.snapshots.contents import open_despite_mode

_LOCK: Final = re.compile(r"lock:\s*\d+: (\w+) +\w+ +(\w+) \S+ \S+ (\d+) (\w+)")


class Lock(NamedTuple):
    """A lock, as `/proc/PID/fdinfo` shows it."""

    kind: str
    """POSIX, FLOCK or OFDLCK. A POSIX lock belongs to a process, and the others to an open file description."""
    is_exclusive: bool
    start: int = 0
    length: int = 0
    """0 means up to the end of the file."""

    def request(self) -> bytes:
        """Return the `struct flock` that acquires this lock."""
        kind = fcntl.F_WRLCK if self.is_exclusive else fcntl.F_RDLCK
        return bytes(Flock(type=kind, whence=os.SEEK_SET, start=self.start, len=self.length, pid=0))


def parse_locks(info: str) -> list[Lock]:
    """Return the locks in the text of an fdinfo entry."""
    locks = []
    for kind, mode, start, last in _LOCK.findall(info):
        length = 0 if last == "EOF" else int(last) - int(start) + 1
        locks.append(Lock(kind, is_exclusive=mode == "WRITE", start=int(start), length=length))
    return locks


def acquire_locks(descriptor: int, locks: Iterable[Lock]) -> None:
    """Give an open file its locks. POSIX locks are skipped, because their process must take them."""
    for lock in locks:
        if lock.kind == "FLOCK":
            fcntl.flock(descriptor, fcntl.LOCK_NB | (fcntl.LOCK_EX if lock.is_exclusive else fcntl.LOCK_SH))
        elif lock.kind == "OFDLCK":
            fcntl.fcntl(descriptor, F_OFD_SETLK, lock.request())


def probe_locks(path: str) -> list[Lock]:
    """Return the locks on a file by testing for conflicts. Record locks are all returned as OFDLCK.

    The caller must ensure that one open file description holds all the locks, or some may be missed.
    """
    descriptor = open_despite_mode(path, os.O_RDONLY)
    try:
        locks = list(_locked_ranges(descriptor))
        if not _try_flock(descriptor, fcntl.LOCK_SH):
            locks.append(Lock("FLOCK", is_exclusive=True))
        elif not _try_flock(descriptor, fcntl.LOCK_EX):
            locks.append(Lock("FLOCK", is_exclusive=False))
        return locks
    finally:
        os.close(descriptor)


def _try_flock(descriptor: int, operation: int) -> bool:
    try:
        fcntl.flock(descriptor, operation | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _locked_ranges(descriptor: int) -> Iterator[Lock]:
    """Yield the record locks of a single owner, which Linux keeps in ascending order."""
    start = 0
    while True:
        rest_of_file = Lock("OFDLCK", is_exclusive=True, start=start)
        conflict = Flock.unpack(fcntl.fcntl(descriptor, F_OFD_GETLK, rest_of_file.request()))
        if conflict.type == F_UNLCK:
            return
        yield Lock("OFDLCK", is_exclusive=conflict.type == fcntl.F_WRLCK, start=conflict.start, length=conflict.len)
        if not conflict.len:
            return
        start = conflict.start + conflict.len
