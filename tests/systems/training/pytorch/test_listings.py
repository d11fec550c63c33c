"""A `Cluster` notices a lost checkpoint, on records that are made without torch."""

from contextlib import nullcontext

import pytest

from simharness.systems.training.pytorch.guest.lister import Lister
from simharness.systems.training.pytorch.listings import check_keeps_checkpoints, final_model_files, learn_kinds
from simharness.systems.training.pytorch.records import Listing, Logs, Moment, RankLog
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError
from tests.systems.training.pytorch.records import attempt, step
from tests.systems.training.pytorch.test_model_files import safetensors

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


def test_a_rank_of_an_earlier_attempt_has_not_gone_back():
    (first,) = saving(1, 5)
    only_started = RankLog(listings=[Listing(Moment.START, 0, {"last.pt": "step 4"})])
    attempts = [[first, RankLog()], [only_started, first], saving(5, 6, "step 4") * 2]
    check_keeps_checkpoints(attempts, UNINTERRUPTED * 2, KINDS, is_local=False)


@pytest.mark.parametrize(
    ("content", "versions"), [(b"loss 0.5\nloss 0.4\n", 1), (safetensors(), 2)], ids=["log", "model"]
)
def test_only_a_log_keeps_its_digest_when_it_grows(tmp_path, content, versions):
    listings = []
    lister = Lister(tmp_path, listings.append)
    for size in (9, len(content)):
        (tmp_path / "file").write_bytes(content[:size])
        lister.report(Moment.BEFORE_STEP)
    assert len({listing.files["file"] for listing in listings}) == versions


def exiting(files: dict[str, str]) -> RankLog:
    """Return a rank that exits without a step."""
    log = RankLog()
    log.add(Listing(Moment.EXIT, 0, files))
    return log


@pytest.mark.parametrize(
    ("attempts", "saved_after"),
    [
        ([saving(1, 3), saving(3, 6, "step 2")], 6),
        ([saving(1, 6), [exiting({"last.pt": "step 4"})]], 4),
        ([saving(1, 3), saving(3, 6, "other"), [exiting({"last.pt": "other"})]], 3),
        ([saving(1, 1), saving(2, 2, "step 6"), saving(3, 6, "step 2")], 6),
        ([saving(1, 6), [exiting({"last.pt": "step 4"}), exiting({"last.pt": "newer"})]], 6),
    ],
    ids=[
        "resumed",
        "undone_by_a_power_cut",
        "first_listed_by_the_restart",
        "same_content_earlier",
        "saved_after_the_exit_of_rank_0",
    ],
)
def test_a_file_is_dated_by_its_content(attempts, saved_after):
    assert final_model_files(attempts, {"last.pt": True, "log": False}, UNINTERRUPTED) == {"last.pt": saved_after}
