"""Control whether runs may start from a snapshot of their processes.

Starting services such as a database is slow, and is the same in every example of a search. Within
`using_snapshots`, a run may instead continue from a copy of processes that an earlier run has started.
All other runs are *cold*: they start every process from scratch.

This module holds only the switch and the usage report; `processes/executable/run_cache.py` does the
work. A snapshot is only a cache, so it must never change the result of a run.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import msgspec

NO_SNAPSHOTS: Final = "SIMHARNESS_NO_SNAPSHOTS"
"""If this environment variable is not empty, all runs are cold. Only the user and the option of pytest set it."""
HOW_TO_TURN_OFF: Final = f"turn snapshots off with `pytest --sim-no-snapshots`, or with {NO_SNAPSHOTS}=1"


class ProcessSnapshotUse(msgspec.Struct):
    """How the runs of a block have used snapshots. It is plain data, so a worker process can return it."""

    is_branched: bool = False
    """Whether part of a run was replayed or ran in copied processes. Only then can it differ from a cold run."""
    is_reused: bool = False
    """Whether a run continued from an earlier run's snapshot."""
    not_copied: str = ""
    """Why the started system could not be snapshotted, or an empty string."""
    ended_starts: int = 0
    """How often `mark_startup_done` was called."""
    is_snapshot_wanted: bool = False
    """Whether `ask_for_snapshot` was called since the latest turn."""
    slow_start: str = ""
    """Why a process had to repeat many imports, or an empty string. Snapshots do not speed up its restarts."""


_CURRENT: Final[ContextVar[ProcessSnapshotUse | None]] = ContextVar("simharness_snapshots", default=None)
_ARE_DISABLED: Final = ContextVar("simharness_no_snapshots", default=False)
_CLEANUPS: Final[list[Callable[[], None]]] = []


@contextmanager
def using_snapshots(*, is_on: bool = True) -> Iterator[ProcessSnapshotUse]:
    """Let the runs that begin in a block use snapshots, or with `is_on=False` make them cold. This also works as a decorator."""
    use = ProcessSnapshotUse()
    token = _CURRENT.set(use if is_on else None)
    try:
        yield use
    finally:
        _CURRENT.reset(token)


def are_snapshots_disabled() -> bool:
    """Return whether `disabling_snapshots` or the environment makes all runs cold."""
    return _ARE_DISABLED.get() or bool(os.environ.get(NO_SNAPSHOTS))


@contextmanager
def disabling_snapshots() -> Iterator[None]:
    """Make all runs of a block cold, even inside `using_snapshots`. `search/workers.py` passes this on with each job."""
    token = _ARE_DISABLED.set(True)
    try:
        yield
    finally:
        _ARE_DISABLED.reset(token)


def current_use() -> ProcessSnapshotUse | None:
    """Return the report of the enclosing `using_snapshots` block, or None if runs are cold."""
    return _CURRENT.get()


def mark_startup_done() -> None:
    """Mark the end of the start-up that all examples share, which is the best moment for a snapshot."""
    if (use := _CURRENT.get()) is not None:
        use.ended_starts += 1


def ask_for_snapshot() -> None:
    """Announce that many runs are equal up to here and differ afterwards, so that even a short prefix is worth a snapshot."""
    if (use := _CURRENT.get()) is not None:
        use.is_snapshot_wanted = True


def at_drop(drop: Callable[[], None]) -> None:
    """Register a cleanup function for the next call of `drop_snapshots`."""
    _CLEANUPS.append(drop)


def drop_snapshots() -> None:
    """End all snapshots of this process, and forget its recorded runs. Call it when a search or a shrink ends."""
    while _CLEANUPS:
        _CLEANUPS.pop()()
