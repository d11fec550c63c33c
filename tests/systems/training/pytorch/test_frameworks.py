"""The properties work on the common frameworks, and show their public bugs."""

import pytest

from simharness.systems.training import pytorch
from tests.systems.training.pytorch.running import JOBS, Judge, require

pytestmark = pytest.mark.slow


def job(command: str, **settings) -> pytorch.Job:
    return pytorch.Job(
        command, **{"ranks": 2, "checkpoints": ".", "one_worker": "--batch 8", "directory": JOBS, **settings}
    )


def test_fsdp2_passes(judge: Judge) -> None:
    assert judge(job("fsdp_job.py", other_ranks={1: "--batch 8", 4: "--batch 2"})) == {}


def test_accelerate_passes_with_a_seedable_sampler(judge: Judge) -> None:
    require("accelerate")
    assert judge(job("accelerate_job.py --loader seedable --set-epoch")) == {}


@pytest.mark.parametrize("loader", ["plain", "stateful"])
def test_accelerate_resumes_with_other_samples(judge: Judge, loader: str) -> None:
    """Issues 2823, 3996 and 4195 of accelerate."""
    require("accelerate", "torchdata")
    text = judge(job(f"accelerate_job.py --loader {loader}"), "train_resumes")["train_resumes"]
    assert "differs from the uninterrupted run in its samples" in text


def test_the_trainer_cannot_resume_after_a_crash_during_a_save(judge: Judge) -> None:
    """Issue 35525 of transformers."""
    require("transformers", "accelerate")
    trainer = job("trainer_job.py", checkpoints="output", one_worker="--batch 8 --accumulate 1")
    texts = judge(trainer)
    assert list(texts) == ["train_restarts", "train_resumes", "train_keeps_checkpoints"]
    assert "the job does not finish" in texts["train_resumes"]
    assert "output/checkpoint-2" in texts["train_resumes"]


def test_lightning_is_observed_through_its_closure(judge: Judge) -> None:
    require("lightning")
    claims = ("train_replicas_identical", "train_sample_accounting", "train_update_matches_reference", "train_resumes")
    assert judge(job("lightning_job.py", checkpoints="output"), *claims, examples=10) == {}
