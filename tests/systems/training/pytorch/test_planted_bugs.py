"""Each planted bug of a DDP script fails the property that it violates, and each correct variant passes.

`no_fsync` needs a power cut, so it is in `test_cluster.py`.
"""

import pytest

from simharness.systems.training import pytorch
from tests.systems.training.pytorch.running import JOBS, Judge

pytestmark = pytest.mark.slow
ONE_WORKER = "train_update_matches_reference"


def job(arguments: str, **settings) -> pytorch.Job:
    settings = {"ranks": 2, "one_worker": "--batch 8 --accumulate 1", **settings}
    return pytorch.Job(f"train.py {arguments}", checkpoints=".", directory=JOBS, **settings)


@pytest.mark.parametrize(
    ("bug", "claim", "words"),
    [
        ("no_set_epoch", "train_epochs_shuffled", "step 4, all ranks: epoch 2 has the samples of epoch 1"),
        ("no_sampler", "train_sample_accounting", "step 1, rank 1: sample 20 counts again in epoch 1"),
        ("no_sync_always", "train_replicas_identical", "step 1, rank 1: the weights after it differ"),
        ("calls_module", "train_replicas_identical", "the gradient: it was not synchronised"),
        (
            "accumulation_scale",
            ONE_WORKER,
            "step 1, rank 0: the gradient differs from that of one worker: it is 50.00% off",
        ),
        ("mean_of_means", ONE_WORKER, "step 1, rank 0: the gradient"),
        ("mean_of_means --layer dropout", ONE_WORKER, "step 1, rank 0: the gradient"),
        ("uneven_inputs", "train_progress", "does not finish, even without a crash"),
        ("position_lost", "train_resumes", "step 3, rank 0 differs from the uninterrupted run in its samples"),
        ("scheduler_lost", "train_resumes", "step 4, rank 0 differs from the uninterrupted run in the learning rate"),
        ("optimizer_lost", "train_resumes", "the optimizer state"),
        (
            "rng_lost --layer dropout",
            "train_resumes",
            "step 3, rank 0 differs from the uninterrupted run in the random",
        ),
        ("overwrites_checkpoint", "train_resumes", "SIGKILL for"),
        ("no_barrier", "train_resumes", "checkpoint-2/rank1.pt`"),
    ],
)
def test_a_planted_bug_fails(judge: Judge, bug: str, claim: str, words: str) -> None:
    text = judge(job(f"--bug {bug}"), claim)[claim]
    assert words in text
    assert "Inconclusive" not in text


def test_a_failure_shrinks_to_the_first_kill_that_shows_it(judge: Judge) -> None:
    text = judge(job("--bug position_lost"), "train_resumes")["train_resumes"]
    assert text.splitlines()[1:3] == ["  SIGKILL for all ranks before the update of step 3", "  restart"]


def test_the_correct_script_passes_every_single_crash(judge: Judge) -> None:
    assert judge(job("", other_ranks={1: "--batch 4"}), all_faults=True) == {}


@pytest.mark.parametrize("arguments", ["--samples 22", "--workers 1", "--layer dropout"])
def test_a_correct_variant_passes(judge: Judge, arguments: str) -> None:
    assert judge(job(arguments)) == {}


def test_three_ranks_may_round_differently_after_a_restart(judge: Judge) -> None:
    settings = {"ranks": 3, "one_worker": "--batch 12 --accumulate 1"}
    assert judge(job("--samples 36", **settings)) == {}
    assert "the optimizer state" in judge(job("--samples 36 --bug optimizer_lost", **settings))["train_resumes"]


@pytest.mark.parametrize(("arguments", "reason"), [("--layer batchnorm", "BatchNorm"), ("--samples 23", "pads")])
def test_a_job_that_is_unlike_one_worker_by_design_is_inconclusive(judge: Judge, arguments: str, reason: str) -> None:
    ((claim, text),) = judge(job(arguments), examples=8).items()
    assert (claim, text.startswith("Inconclusive"), reason in text) == (ONE_WORKER, True, True)


def test_a_position_in_batches_is_wrong_for_another_accumulation(judge: Judge) -> None:
    claim = "train_resumes_with_other_ranks"
    text = judge(job("", other_ranks={1: "--batch 8 --accumulate 1"}), claim)[claim]
    assert "differs from the uninterrupted run in the samples of all ranks" in text
    assert "restart with 1 rank" in text
