"""Detect a project file that is edited while a search is using it.

Each simulated process reads its code afresh, so after an edit two runs of one scenario can differ,
and the verdict would not belong to any one version of the code.

A search runs inside `watching_sources`. Hosts pass the files that their processes open to
`note_sources`, and `require_same_sources` is called after each run. Scanning the whole project
instead would raise false alarms for logs and other files that no process reads.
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
from simharness.support.run_context.machine_inputs import RealFile, note_inputs


class _Version(NamedTuple):
    modified_ns: int
    size: int


class SourceWatch:
    """The files that the runs of one search or command have read."""

    def __init__(self) -> None:
        self.began_ns = time.time_ns()
        self.versions: dict[str, _Version | None] = {}
        """The version of each file when it was noted, or None if it was missing or not a regular file."""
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
    except RefusedError:
        # The scenario may be invalid only because its module has just been removed. If so, say that.
        require_same_sources()
        raise
    finally:
        _CURRENT.reset(token)


def current_watch() -> SourceWatch | None:
    """Return the watch of the running block."""
    return _CURRENT.get()


def note_sources(paths: Iterable[str]) -> None:
    """Add files to the current watch, if there is one. They are also machine inputs."""
    paths = list(paths)
    note_inputs(map(RealFile, paths))
    if (watch := _CURRENT.get()) is not None:
        watch.versions.update({path: _read_version(path) for path in paths if path not in watch.versions})


def require_same_sources() -> None:
    """Raise `OutsideError` if a file of the current watch has changed since the watch began."""
    if (watch := _CURRENT.get()) is None:
        return
    for path, noted_version in watch.versions.items():
        version = _read_version(path)
        # Comparing versions misses an edit before the file was noted: a peer reports its files only
        # after it has run, and a worker does not report them at all.
        modified_during_watch = version is not None and watch.began_ns < version.modified_ns <= time.time_ns()
        if version != noted_version or modified_during_watch:
            message = f"{os.path.relpath(path)} changed while the simulation was using it. Run it again"
            raise OutsideError(message)


def _read_version(path: str) -> _Version | None:
    try:
        status = os.stat(path)  # noqa: PTH116  # this runs for each file in each example
    except (OSError, ValueError):
        return None
    return _Version(status.st_mtime_ns, status.st_size) if stat.S_ISREG(status.st_mode) else None
