"""Where and how an attempt is interrupted.

A rank passes a *point* before each file change, before each step, and before it exits. A point is
named by counts, not by a path or a time, so that the next run of the job has the same points.
"""

import enum
import math
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

import msgspec


class Position(msgspec.Struct, frozen=True):
    """The place of a point in the attempt of one rank."""

    steps: int
    """The number of steps that the rank has begun in this attempt."""
    change: int | None = None
    """The number of file changes since then. None is the point after all of them, before the next step or the exit."""

    @property
    def order(self) -> tuple[int, float]:
        """A key that sorts positions as a rank passes them."""
        return self.steps, math.inf if self.change is None else self.change


class FileChange(NamedTuple):
    """A change that a rank is about to make to a file."""

    operation: str
    path: str
    is_checkpoint: bool
    is_in_background: bool
    """Whether another thread than the main one makes the change, as in an asynchronous save."""


class Point(NamedTuple):
    """A point that a rank has reached."""

    position: Position
    change: FileChange | None = None
    is_exit: bool = False


class Signal(enum.Enum):
    """How a crash ends a rank."""

    KILL = "SIGKILL"
    TERMINATE = "SIGTERM"


class Crash(msgspec.Struct, frozen=True, kw_only=True):
    """A signal for one rank or all. Each victim gets it at its first point at or after `position`."""

    position: Position
    rank: int | None = None
    """None means all ranks."""
    signal: Signal = Signal.KILL
    restart_ranks: int | None = None
    """The number of ranks of the next attempt, if it is not that of the job."""


def kills_at(points_by_rank: Sequence[Sequence[Point]]) -> list[Crash]:
    """Return each way to kill an attempt that has these points. The earliest come first, and all ranks before one.

    A bug usually shows in a stretch of consecutive points, so shrinking finds the start of that stretch.
    """
    positions = [list(_distinct_positions(points)) for points in points_by_rank]
    crashes = [Crash(position=position) for own in positions for position in own]
    if len(positions) > 1:
        crashes += [Crash(position=position, rank=rank) for rank, own in enumerate(positions) for position in own]
    return sorted(dict.fromkeys(crashes), key=_complexity)


def _complexity(crash: Crash) -> tuple[object, ...]:
    return crash.position.order, -1 if crash.rank is None else crash.rank


def _distinct_positions(points: Sequence[Point]) -> Iterator[Position]:
    """Of many writes in a row to one file, keep those that leave it empty, barely begun, and nearly complete."""
    for _, group in groupby(points, key=lambda point: (point.position.steps, point.change)):
        repeats = list(group)
        yield from (point.position for point in (*repeats[:2], repeats[-1]))
