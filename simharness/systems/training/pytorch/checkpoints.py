"""The claim that a restarted job continues from its latest complete checkpoint.

A job that goes back further may still equal the uninterrupted run, so `resume.py` does not notice that.

A *save* is what happens between two steps if the script saves tensors and creates files in its checkpoint
directory. The script does not tell us which saves are checkpoints, and which are only exports. So we learn that from
one restart: the save from which it resumes is a checkpoint, and so is each save that creates the same *kinds* of files.
A kind is a path without its numbers, such as `step-N/model.pt`.

`runner/saves.py` finds the saves of plain processes, and `listings.py` those of a `Cluster`.
"""

import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from simharness.systems.training.pytorch.records import Logs
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError


def kind_of(path: str) -> str:
    """Return a path without its numbers."""
    return re.sub(r"\d+", "N", path)


class Creation(NamedTuple):
    """An attempt has created or replaced a file in the checkpoint directory."""

    steps: int
    """The number of steps that the attempt had taken."""
    path: str
    is_in_background: bool
    """Whether the training went on meanwhile, as in an asynchronous save."""

    @property
    def kind(self) -> str:
        """See `kind_of`."""
        return kind_of(self.path)


Saves = dict[int, set[str]]
"""The kinds of files in each save of an attempt, by the number of steps that the attempt had taken."""


def saves_of(creations: Sequence[Creation], logs: Logs) -> Saves:
    """Group the creations of an attempt into saves.

    Raises:
        InconclusiveError: If the job saves asynchronously.
    """
    with_tensors = {steps for log in logs for steps, step in enumerate(log.steps, 1) if step.saved_tensors}
    saves: Saves = {}
    for creation in creations:
        if creation.is_in_background and creation.steps:
            raise InconclusiveError(
                f"the job writes {creation.path} in the background, so we cannot tell when a checkpoint is complete"
            )
        if creation.steps in with_tensors:
            saves.setdefault(creation.steps, set()).add(creation.kind)
    return saves


def checkpoint_kinds(uninterrupted: Saves, resumed_after: int) -> set[str]:
    """Return the kinds of files in a checkpoint, given a step after which the job is seen to resume.

    Raises:
        InconclusiveError: If we have seen no save there.
    """
    if resumed_after not in uninterrupted:
        raise InconclusiveError(
            f"the job resumes after step {resumed_after}, but we see no `state_dict` or `torch.save` with a new file there"
        )
    # A kind that occurs only once is a temporary file, or an export at the end.
    occurrences = Counter(kind for kinds in uninterrupted.values() for kind in sorted(kinds))
    resumed_from = uninterrupted[resumed_after]
    return {kind for kind in sorted(resumed_from) if occurrences[kind] > 1} or resumed_from


def checkpoint_steps(saves: Saves, kinds: set[str]) -> list[int]:
    """Return the steps of the saves that are checkpoints, in ascending order."""
    return sorted(steps for steps, created in saves.items() if kinds <= created)


def check_start(possible_skips: Sequence[int], latest_checkpoint: int) -> None:
    """Check that an attempt skips at least the steps of the latest checkpoint. See `resume.possible_skips`."""
    if max(possible_skips) < latest_checkpoint:
        raise ClaimFailedError(
            f"the job goes back to step {max(possible_skips) + 1}, "
            f"so it has lost the checkpoint that it saved after step {latest_checkpoint}"
        )
