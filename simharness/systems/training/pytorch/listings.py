"""The saves of a `Cluster`, for the claims in `checkpoints.py` and `model_files.py`, which explain the terms.

Here we see no file calls. Instead, rank 0 reports listings of the checkpoint directory, and each rank one at its exit.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from simharness.systems.training.pytorch import model_files
from simharness.systems.training.pytorch.checkpoints import (
    Creation,
    check_start,
    checkpoint_kinds,
    checkpoint_steps,
    saves_of,
)
from simharness.systems.training.pytorch.records import Listing, Logs, Moment
from simharness.systems.training.pytorch.resume import possible_skips, step_spans
from simharness.systems.training.pytorch.verdicts import InconclusiveError

_Version = tuple[str, str]
"""The path of a file, and its digest in a `Listing`."""


class _Checkpoint(NamedTuple):
    step: int
    """Counts from the start of the run."""
    files: list[_Version]


def learn_kinds(uninterrupted: Logs, restarted: Logs) -> set[str]:
    """Return the kinds of files in a checkpoint, given an attempt that has followed the uninterrupted run.

    Raises:
        ClaimFailedError: If that attempt has not continued from the last checkpoint.
        InconclusiveError: If no crash could show a lost checkpoint.
    """
    last_step = len(uninterrupted[0].steps)
    _, skips = possible_skips([uninterrupted, restarted], uninterrupted)
    saves = saves_of(_creations(uninterrupted[0].listings), uninterrupted)
    kinds = checkpoint_kinds(saves, resumed_after=min(skips, default=last_step))
    saved_after = checkpoint_steps(saves, kinds)
    if all(steps == last_step for steps in saved_after):
        raise InconclusiveError("the job saves no checkpoint before its last step. Make it save more often")
    if skips:
        check_start(skips, saved_after[-1])
    return kinds


def check_keeps_checkpoints(attempts: Sequence[Logs], uninterrupted: Logs, kinds: set[str], *, is_local: bool) -> None:
    """Check that each attempt continues from the latest checkpoint of the earlier ones.

    Args:
        attempts: The attempts of a run.
        uninterrupted: The run without a fault.
        kinds: The result of `learn_kinds`.
        is_local: Whether the checkpoints are on the machine's own disk. A power cut may then undo a save
            whose rename was not synced, which is harmless. It is not harmless if the cut tears a file.
    """
    checkpoints: list[_Checkpoint] = []
    versions: list[_Version] = []  # oldest first
    for logs, skips in zip(attempts, possible_skips(attempts, uninterrupted), strict=True):
        listings = logs[0].listings
        if not (logs[0].steps and listings):  # the other ranks may belong to an earlier attempt, see `attempts_on`
            continue
        if is_local:
            checkpoints = [saved for saved in checkpoints if not _is_undone(saved, listings[0].files, versions)]
        check_start(skips, max((saved.step for saved in checkpoints), default=0))
        checkpoints += _complete_checkpoints(logs, kinds, skipped=min(skips))
        versions += [version for listing in listings for version in listing.files.items()]


def final_model_files(attempts: Sequence[Logs], survey: model_files.Survey, uninterrupted: Logs) -> model_files.Dated:
    """Return the model files that a finished run leaves, given its last `survey`.

    Each is dated by the first listing of its content, because a power cut may bring an older content back.
    """
    # The dates of the uninterrupted run take precedence: a save on SIGTERM may write the same content earlier.
    first_listed = _first_listed(attempts, uninterrupted) | _first_listed([uninterrupted], uninterrupted)
    at_exits = [listing for log in attempts[-1] for listing in log.listings if listing.moment is Moment.EXIT]
    final_step = len(uninterrupted[0].steps)  # the date of whatever was saved after the last listing of rank 0
    dated = {}
    for path in model_files.complete_paths(survey):
        # A rank may still save after another has exited, so we take the latest date among the versions at all exits.
        versions = [(path, listing.files[path]) for listing in at_exits if path in listing.files]
        dated[path] = max((first_listed.get(version, final_step) for version in versions), default=final_step)
    return dated


def _first_listed(attempts: Sequence[Logs], uninterrupted: Logs) -> dict[_Version, int]:
    """Return the step after which rank 0 has first listed each version."""
    first_listed: dict[_Version, int] = {}
    previous_end = 0
    for logs, span in zip(attempts, step_spans(attempts, uninterrupted), strict=True):
        for listing in logs[0].listings:
            # Whatever is new at the start was saved after the last step of the previous attempt.
            step = previous_end if listing.moment is Moment.START else span.start + listing.steps
            for version in listing.files.items():
                first_listed.setdefault(version, step)
        previous_end = span.end
    return first_listed


def _creations(listings: Sequence[Listing]) -> list[Creation]:
    creations = []
    for earlier, later in pairwise(listings):
        paths = [path for path, digest in later.files.items() if earlier.files.get(path) != digest]
        creations += [Creation(later.steps, path, later.moment is Moment.DURING_STEP) for path in paths]
    return creations


def _complete_checkpoints(logs: Logs, kinds: set[str], skipped: int) -> list[_Checkpoint]:
    """A save counts as complete once rank 0 has reached the next step. At its exit, another rank may still be writing."""
    listings = logs[0].listings
    before_steps = {listing.steps: listing.files for listing in listings if listing.moment is Moment.BEFORE_STEP}
    creations = [
        creation
        for creation in _creations(listings)
        if creation.kind in kinds and creation.steps in before_steps and not creation.is_in_background
    ]
    checkpoints = []
    for steps in checkpoint_steps(saves_of(creations, logs), kinds):
        paths = [creation.path for creation in creations if creation.steps == steps]
        checkpoints.append(_Checkpoint(skipped + steps, [(path, before_steps[steps][path]) for path in paths]))
    return checkpoints


def _is_undone(checkpoint: _Checkpoint, found: dict[str, str], versions: Sequence[_Version]) -> bool:
    """Return whether a restart finds a file of the checkpoint missing, or as it was before the save."""
    for path, digest in checkpoint.files:
        older = versions[: versions.index((path, digest))]
        if path not in found or (path, found[path]) in older:
            return True
    return False
