"""Atomic writes: write to a hidden temporary path beside the target, then rename (rulings B9, B19).

The temporary name is `.<name>.<number>.partial`. Each writer takes the first free number and locks its file. So writers of one
target never share a file, in any process. The system releases the lock when the process ends. A file without a lock is therefore a
leftover of a killed process, and the next writer of that target removes it.
"""

import errno
import fcntl
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Final

_HIDDEN: Final = re.compile(r"\.(?P<name>.+)\.[0-9]+\.partial")
_OURS: Final = (
    r"manifest\.json|scenario\.toml|events\.ndjson|messages\.ndjson|snapshots|verdicts\.json|\.scratch"  # a bundle
    r"|bundle|report\.md|tree|archive\.tar\.gz|old"  # a report, an archive, the replaced folder
    r"|summary\.md|reachability\.tsv|timeline-.*\.tsv"  # a rendering
)
_OCCUPIED: Final = (errno.EEXIST, errno.ENOTEMPTY)


def is_hidden(name: str) -> bool:
    """Tell whether a file name has the form of a temporary name of this module."""
    return _HIDDEN.fullmatch(name) is not None


class TempPath:
    """A temporary directory, or an empty temporary file, beside `final`. Only this writer uses it, until `close`.

    Raises:
        OSError: If it cannot be created; also from `put`.
    """

    def __init__(self, final: Path, *, directory: bool = True) -> None:
        final = final.absolute()  # code under test may change the working directory
        remove_leftovers(final.parent, final.name)
        self._made = [parent for parent in final.parents if not parent.exists()] if directory else []
        """The parent directories that it creates, the innermost first."""
        if directory:
            final.parent.mkdir(parents=True, exist_ok=True)
        self.path, self._lock = _claimed(final, _make_directory if directory else _make_file)

    def put(self, final: Path, check: Callable[[Path], object]) -> None:
        """Rename it to `final`. An older `final` is removed first, unless `check` raises. The last writer wins."""
        with aside(final) as trash:
            old = trash.joinpath("old")
            while True:
                check(final)
                with suppress(FileNotFoundError):
                    final.rename(old)
                try:
                    self.path.rename(final)
                except OSError as error:
                    if error.errno not in _OCCUPIED:  # else another writer has written `final`: replace it
                        if old.exists():
                            old.rename(final)
                        raise
                    shutil.rmtree(old, ignore_errors=True)
                else:
                    return

    def close(self) -> None:
        """Remove it, if it was not renamed, and the parent directories that were created for it."""
        if _same(self.path, self._lock):
            _remove(self.path)
        os.close(self._lock)
        with suppress(OSError):  # a directory that holds other files stays
            for parent in self._made:
                parent.rmdir()


@contextmanager
def aside(final: Path, *, directory: bool = True) -> Iterator[Path]:
    """Yield a temporary path beside `final`; remove it at the end if it still exists."""
    held = TempPath(final, directory=directory)
    try:
        yield held.path
    finally:
        held.close()


def remove_leftovers(parent: Path, name: str | None = None) -> None:
    """Remove the leftovers of killed writers in a directory, for one target name or for all. Errors are ignored."""
    with suppress(OSError):
        for path in sorted(parent.glob(".*")):
            form = _HIDDEN.fullmatch(path.name)
            if form is not None and name in (None, form["name"]):
                _remove_leftover(path)


def _remove_leftover(path: Path) -> None:
    try:
        lock = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:
        return
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if _same(path, lock) and _is_ours(path):
            _remove(path)
    except OSError:  # a running writer holds the lock, or this file system has no locks
        pass
    finally:
        os.close(lock)


def _is_ours(path: Path) -> bool:
    """Tell whether a directory holds only files that this package writes. Other files belong to the user and must stay."""
    if not path.is_dir():
        return True
    names = sorted(entry.name for entry in path.iterdir())
    return all(re.fullmatch(_OURS, name) or _HIDDEN.fullmatch(name) for name in names)


def _claimed(final: Path, make: Callable[[Path], object]) -> tuple[Path, int]:
    for number in count():
        path = final.with_name(f".{final.name}.{number}.partial")
        with suppress(FileExistsError):
            make(path)
            with suppress(FileNotFoundError):
                lock = os.open(path, os.O_RDONLY)
                with suppress(OSError):  # a file system without locks: leftovers are never removed here
                    fcntl.flock(lock, fcntl.LOCK_EX)
                if _same(path, lock):
                    return path, lock
                os.close(lock)  # another process removed it before it was locked
    raise AssertionError("the numbers do not end")


def _make_directory(path: Path) -> None:
    path.mkdir(parents=True)  # another writer that failed may have removed the empty directory


def _make_file(path: Path) -> None:
    path.touch(exist_ok=False)


def _same(path: Path, lock: int) -> bool:
    try:
        return os.path.samestat(path.lstat(), os.fstat(lock))
    except FileNotFoundError:
        return False


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)
