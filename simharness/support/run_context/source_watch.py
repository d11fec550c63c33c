"""Notices that a file of the project changes while peers run from it.

Each process of a peer reads its code again, so after an edit two runs of one scenario differ. Then neither a failure nor a Pass
belongs to one version of the code. Hosts report the files that their processes open, and a check follows each run. A scan of the
whole project would also see logs and other files that no peer reads.
"""

import os
import stat
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

from simharness.support.errors import OutsideError, RefusedError
from simharness.support.run_context.attachments import Attachments


class _Version(NamedTuple):
    modified_ns: int
    size: int


class SourceWatch:
    """The files that the runs of one search or command have read."""

    def __init__(self) -> None:
        self.began_ns = time.time_ns()
        self.versions: dict[str, _Version | None] = {}
        self.attachments = Attachments()
        """Caches of results that depend on these files. They end with the watch, so they are never stale."""


_CURRENT: Final[ContextVar[SourceWatch | None]] = ContextVar("simharness_source_watch", default=None)


@contextmanager
def watching_sources(watch: SourceWatch | None = None) -> Iterator[None]:
    """Require that all runs in a block read the same files. By default it continues the watch of an enclosing block."""
    __tracebackhide__ = True
    token = _CURRENT.set(watch or _CURRENT.get() or SourceWatch())
    try:
        yield
    except RefusedError:  # a scenario is invalid if its module has just been removed
        require_same_sources()
        raise
    finally:
        _CURRENT.reset(token)


def current_watch() -> SourceWatch | None:
    """Return the watch of the running block."""
    return _CURRENT.get()


def note_sources(paths: Iterable[str]) -> None:
    """Add files to the current watch, if there is one."""
    if (watch := _CURRENT.get()) is not None:
        watch.versions.update({path: _version(path) for path in paths if path not in watch.versions})


def require_same_sources() -> None:
    """Raise `OutsideError` if a file of the current watch has changed since the watch began."""
    if (watch := _CURRENT.get()) is None:
        return
    for path, first in watch.versions.items():
        version = _version(path)
        # A file may change before it is noted: a peer reports it only after its turn, and a worker not at all.
        if version != first or (version is not None and watch.began_ns < version.modified_ns <= time.time_ns()):
            message = f"{os.path.relpath(path)} changed while the simulation was using it. Run it again"
            raise OutsideError(message)


def _version(path: str) -> _Version | None:
    try:
        status = os.stat(path)  # noqa: PTH116  # this runs for each file in each example
    except (OSError, ValueError):
        return None
    return _Version(status.st_mtime_ns, status.st_size) if stat.S_ISREG(status.st_mode) else None
