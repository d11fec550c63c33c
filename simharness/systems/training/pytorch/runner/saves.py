"""Derive the saves of plain processes from their file changes. `listings.py` does the same for a `Cluster`."""

import sys
from collections.abc import Sequence
from pathlib import PurePath
from typing import Final

from simharness.systems.training.pytorch import checkpoints, model_files
from simharness.systems.training.pytorch.records import Logs, RankLog
from simharness.systems.training.pytorch.resume import step_spans
from simharness.systems.training.pytorch.runner.attempt import Attempt
from simharness.systems.training.pytorch.runner.crashes import Crash, Point, Position, Signal

_CREATING_CALLS: Final = ("open", "rename")
_LINKING_CALLS: Final = ("link", "symlink")
"""A link such as `best` may be a model file. It is no part of a save, or saves without it would not count as checkpoints."""


def complete_saves(attempt: Attempt, crash: Crash | None) -> checkpoints.Saves:
    """Return the saves of an attempt that all ranks have certainly finished."""
    end = _end_of_complete_saves(attempt, crash)
    creations = []
    for log, points in zip(attempt.logs, attempt.points, strict=True):
        before_end = [point for point in points if point.position.order < end.order]
        creations += _creations(log, before_end, _CREATING_CALLS)
    return checkpoints.saves_of(creations, attempt.logs)


def _end_of_complete_saves(attempt: Attempt, crash: Crash | None) -> Position:
    """Return a position such that each save that begins before it has finished on all ranks."""
    if crash is None or all(points and points[-1].is_exit for points in attempt.points):
        return Position(sys.maxsize)  # all ranks have run to their exit, so nothing was interrupted
    is_before_step = crash.position.change is None
    if is_before_step and len(attempt.held_at) == len(attempt.logs):
        return crash.position  # all ranks were waiting for their next step, so none was saving
    # A rank may have been saving after the latest step, so we stop at the first change after it. The earlier saves
    # had ended by then, because all ranks meet in each step to sum their gradients.
    return Position(crash.position.steps, change=0)


def final_model_files(attempts: Sequence[Attempt], crashes: Sequence[Crash], uninterrupted: Logs) -> model_files.Dated:
    """Return the model files that a finished run leaves. Each is dated by the last call that has created it.

    A crash may come too late to strike, so there may be more `crashes` than interrupted attempts.
    """
    # A file that no call is seen to create keeps step 0, in all runs alike.
    files = dict.fromkeys(model_files.complete_paths(attempts[-1].final_files), 0)
    spans = step_spans([attempt.logs for attempt in attempts], uninterrupted)
    for attempt, span, crash in zip(attempts, spans, (*crashes, None), strict=False):
        for creation in sorted(_executed_creations(attempt, crash)):
            # A renamed directory creates all files below it.
            created = [path for path in files if PurePath(path).is_relative_to(creation.path)]
            files |= dict.fromkeys(created, span.start + creation.steps)
    return files


def _executed_creations(attempt: Attempt, crash: Crash | None) -> list[checkpoints.Creation]:
    """Return all creations that the ranks have begun, unlike `complete_saves`.

    A rank is killed before it makes the call at which it is held. After SIGTERM, it continues.
    """
    killed_at = attempt.held_at if crash is not None and crash.signal is Signal.KILL else {}
    creations = []
    for rank, (log, points) in enumerate(zip(attempt.logs, attempt.points, strict=True)):
        passed = points[: points.index(killed_at[rank])] if rank in killed_at else points
        creations += _creations(log, passed, (*_CREATING_CALLS, *_LINKING_CALLS))
    return creations


def _creations(log: RankLog, points: Sequence[Point], calls: Sequence[str]) -> list[checkpoints.Creation]:
    creations = []
    for position, change, _ in points:
        if change is not None and change.is_checkpoint and change.operation in calls:
            # A signal handler may save and exit in a step that has begun, but never ends.
            steps = min(position.steps, len(log.steps))
            creations.append(checkpoints.Creation(steps, change.path, change.is_in_background))
    return creations
