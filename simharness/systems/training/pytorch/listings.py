"""The claim that a `Cluster` continues from its latest checkpoint. See `checkpoints.py` for the terms.

Here we see no file calls. Instead, rank 0 reports listings of the checkpoint directory.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from simharness.systems.training.pytorch.checkpoints import (
    Creation,
    check_start,
    checkpoint_kinds,
    checkpoint_steps,
    saves_of,
)
from simharness.systems.training.pytorch.records import Listing, Logs, Moment
from simharness.systems.training.pytorch.resume import possible_skips
from simharness.systems.training.pytorch.verdicts import InconclusiveError

_Version = tuple[str, str]
"""The path of a file, and the digest of its content."""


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
        if not (skips and listings):
            continue
        if is_local:
            checkpoints = [saved for saved in checkpoints if not _is_undone(saved, listings[0].files, versions)]
        check_start(skips, max((saved.step for saved in checkpoints), default=0))
        checkpoints += _complete_checkpoints(logs, kinds, skipped=min(skips))
        versions += [version for listing in listings for version in listing.files.items()]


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
