"""Says which runs may begin from a snapshot of their executables. All other runs are cold: they start each process anew.

A snapshot is only a cache, so no result of a run depends on anything here.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import msgspec

NO_SNAPSHOTS: Final = "SIMHARNESS_NO_SNAPSHOTS"
"""If this environment variable is not empty, all runs are cold. Worker processes inherit it."""
HOW_TO_TURN_OFF: Final = f"turn snapshots off with `pytest --sim-no-snapshots`, or with {NO_SNAPSHOTS}=1"


class ProcessSnapshotUse(msgspec.Struct):
    """How the runs of a block have used snapshots. It is plain data, so a worker process can return it."""

    is_branched: bool = False
    """Whether a part of a run came from a record or ran in a copy. Only then can it differ from the cold run."""
    is_reused: bool = False
    """Whether a run went on from a snapshot that an earlier run has made."""
    not_copied: str = ""
    """Why the start of the system could not be copied."""
    ended_starts: int = 0
    """How often `end_start` was called."""
    slow_start: str = ""
    """Why a start has repeated many imports. No snapshot saves that time in a restart."""


_CURRENT: Final[ContextVar[ProcessSnapshotUse | None]] = ContextVar("simharness_snapshots", default=None)
_DROPS: Final[list[Callable[[], None]]] = []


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
    """Return whether the environment makes all runs cold."""
    return bool(os.environ.get(NO_SNAPSHOTS))


@contextmanager
def disabling_snapshots() -> Iterator[None]:
    """Make all runs of a block cold, even inside `using_snapshots` and in worker processes."""
    if are_snapshots_disabled():
        yield
        return
    os.environ[NO_SNAPSHOTS] = "1"
    try:
        yield
    finally:
        os.environ.pop(NO_SNAPSHOTS, None)


def current_use() -> ProcessSnapshotUse | None:
    """Return the value of the running block, or None if its runs are cold."""
    return _CURRENT.get()


def end_start() -> None:
    """Say that the rest of the current run depends on its example. This is the best moment for a snapshot."""
    if (use := _CURRENT.get()) is not None:
        use.ended_starts += 1


def at_drop(drop: Callable[[], None]) -> None:
    """Let the next `drop_snapshots` call a function."""
    _DROPS.append(drop)


def drop_snapshots() -> None:
    """End all snapshots of this process, and forget its recorded runs. Call it when a search or a shrink ends."""
    while _DROPS:
        _DROPS.pop()()
