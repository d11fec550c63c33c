"""A `Cluster` notices a lost checkpoint, on records that are made without torch."""

from contextlib import nullcontext

import pytest

from simharness.systems.training.pytorch.listings import check_keeps_checkpoints, learn_kinds
from simharness.systems.training.pytorch.records import Listing, Logs, Moment, RankLog
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError
from tests.systems.training.pytorch.records import attempt, step

KINDS = {"last.pt"}


def saving(first: int, last: int, found: str | None = None, *, every: int = 2, is_async: bool = False) -> Logs:
    """Return an attempt that takes these steps, and saves after some. It finds `found` in `last.pt`."""
    tensors = [{"digest": "name"} if number % every == 0 else {} for number in range(first, last + 1)]
    logs = [RankLog([step(number, saved_tensors=saved) for number, saved in enumerate(tensors, first)])]
    files = {"last.pt": found} if found else {}
    logs[0].add(Listing(Moment.START, 0, files))
    saved = files
    for steps, number in enumerate(range(first, last + 1)):
        logs[0].add(Listing(Moment.BEFORE_STEP, steps, files if is_async else saved))
        files = saved
        logs[0].add(Listing(Moment.DURING_STEP, steps, files))
        if number % every == 0:
            saved = {"last.pt": f"step {number}"}
    if last == 6:
        logs[0].add(Listing(Moment.EXIT, last + 1 - first, {**saved, "export.pt": "final"}))
    return logs


UNINTERRUPTED = saving(1, 6)


def test_an_export_is_no_part_of_a_checkpoint():
    assert learn_kinds(UNINTERRUPTED, restarted=attempt([])) == KINDS


def test_the_finished_job_must_continue_from_its_last_checkpoint():
    with pytest.raises(
        ClaimFailedError, match="back to step 3, so it has lost the checkpoint that it saved after step 6"
    ):
        learn_kinds(UNINTERRUPTED, restarted=saving(3, 6))


@pytest.mark.parametrize(
    ("settings", "reason"), [({"every": 6}, "save more often"), ({"is_async": True}, "background")]
)
def test_what_cannot_be_judged(settings, reason):
    with pytest.raises(InconclusiveError, match=reason):
        learn_kinds(saving(1, 6, **settings), restarted=attempt([]))


@pytest.mark.parametrize(
    ("attempts", "lost_on_volume", "lost_on_disk"),
    [
        ([saving(1, 5), saving(5, 6, "step 4")], None, None),
        ([saving(1, 4), saving(3, 6, "step 2")], None, None),  # the save after step 4 may have been interrupted
        ([saving(1, 5), saving(3, 6, "step 4")], 4, 4),
        ([saving(1, 5), saving(3, 6, "step 2")], 4, None),  # the rename was not synced
        ([saving(1, 5), saving(1, 6, "step 2")], 4, 2),
        ([saving(1, 3), saving(1, 6)], 2, None),  # neither was the first one
        ([saving(1, 5), saving(1, 6, "torn")], 4, 4),
        ([saving(1, 3), saving(3, 3, "step 2"), attempt([]), saving(1, 6, "step 2")], 2, 2),
        ([saving(1, 3), saving(3, 5, "step 2"), saving(3, 6, "step 4")], 4, 4),
    ],
)
@pytest.mark.parametrize("is_local", [False, True])
def test_only_a_power_cut_may_undo_a_save(attempts, lost_on_volume, lost_on_disk, is_local):
    lost = lost_on_disk if is_local else lost_on_volume
    with pytest.raises(ClaimFailedError, match=f"saved after step {lost}") if lost else nullcontext():
        check_keeps_checkpoints(attempts, UNINTERRUPTED, KINDS, is_local=is_local)
