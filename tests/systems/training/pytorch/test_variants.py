"""Common habits of scripts raise no false alarm, and hide no bug. Mistakes in the declaration get one clear error."""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from simharness.search.failure_paths import file_name
from simharness.systems.training import pytorch
from tests.systems.training.pytorch.running import JOBS, Judge, require

pytestmark = pytest.mark.slow
Declare = Callable[..., pytorch.Job]


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project that has the user's own checkpoint and log."""
    project = tmp_path_factory.mktemp("project")
    shutil.copy(JOBS / "variants.py", project)
    for path in (project / "saved/last.pt", project / "logs/train.log", project / "old_logs/train.log"):
        path.parent.mkdir()
        path.write_text("mine")
    return project


@pytest.fixture
def job(project: Path) -> Declare:
    def declare(habits: str, **settings) -> pytorch.Job:
        return pytorch.Job(
            f"variants.py {habits}", **{"ranks": 2, "checkpoints": "saved", "directory": project, **settings}
        )

    return declare


def files_of(project: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in project.rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    "habits", ["duplicate_rows validates warms_up listens pads", "drop_last bfloat16 appends_to_log clears_logs"]
)
def test_a_correct_script_passes_and_leaves_the_project_alone(
    judge: Judge, job: Declare, project: Path, habits: str
) -> None:
    before = files_of(project)
    assert judge(job(habits, one_worker="", other_ranks={4: ""})) == {}
    assert files_of(project) == before


def test_a_restart_may_finish_although_the_script_is_not_deterministic(judge: Judge, job: Declare) -> None:
    assert judge(job("unseeded"), "train_restarts", examples=5) == {}


def test_a_head_that_starts_at_zero_hides_no_wrong_gradient(judge: Judge, job: Declare) -> None:
    claim = "train_update_matches_reference"
    assert judge(job("zero_head", one_worker=""), claim) == {}
    assert (
        "step 2, rank 0: the gradient differs"
        in judge(job("zero_head scales_first_layer", one_worker=""), claim)[claim]
    )


def test_the_state_of_zero_is_compared(judge: Judge, job: Declare) -> None:
    claims = ("train_resumes", "train_resumes_with_other_ranks")
    assert judge(job("zero_redundancy", other_ranks={4: ""}), *claims, examples=6) == {}
    texts = judge(job("zero_redundancy loses_optimizer", other_ranks={4: ""}), *claims, examples=6)
    assert ["the optimizer state" in texts[claim] for claim in claims] == [True, True]


def test_persistent_workers_have_epochs_too(judge: Judge, job: Declare) -> None:
    assert judge(job("persistent_workers"), "train_sample_accounting", "train_epochs_shuffled") == {}


def test_one_process_needs_no_launcher(judge: Judge, job: Declare) -> None:
    assert judge(job("needs_resume", ranks=1, resume=lambda saved: ["--resume", *saved.iterdir()])) == {}


def test_augmentation_rules_out_only_the_comparison_with_one_worker(judge: Judge, job: Declare) -> None:
    ((claim, text),) = judge(job("augments", one_worker=""), examples=5).items()
    assert (claim, "Inconclusive" in text, "random numbers" in text) == ("train_update_matches_reference", True, True)


@pytest.mark.parametrize(
    ("habits", "claim", "words"),
    [
        ("replacement", "train_sample_accounting", "does not apply: the sampler draws with replacement"),
        ("skips_a_batch", "train_sample_accounting", "8 of 24 samples do not count in epoch 1"),
        ("zeroes_a_batch", "train_sample_accounting", "8 of 24 samples do not count in epoch 1"),
        (
            "never_zeroes",
            "train_sample_accounting",
            "step 2, rank 0: the gradient of the previous step has not been zeroed",
        ),
        ("drop_last skips_last_batch", "train_sample_accounting", "11 of 27 samples do not count in epoch 1"),
        ("ignores_sigterm", "train_resumes_after_sigterm", "the job ignores SIGTERM"),
        ("keeps_first_checkpoint", "train_keeps_checkpoints", "has lost the checkpoint that it saved after step 6"),
        ("never_resumes", "train_resumes", "starts again at step 1"),
        ("needs_resume", "train_resumes", "give them as `resume`"),
        ("forgets_torn_checkpoint", "train_keeps_checkpoints", "goes back to step 1, so it has lost the checkpoint"),
        ("batch_norm loses_buffers", "train_resumes", "in the buffers of the model"),
        (
            "loses_average",
            "train_resumes",
            "step 6, rank 0 differs from the uninterrupted run in the tensors that it then",
        ),
        ("saves_in_thread", "train_keeps_checkpoints", "Inconclusive: the job writes saved/new.pt in the background"),
        ("never_resumes", "train_keeps_checkpoints", "starts again at step 1"),
        ("never_steps", "train_progress", "without a step of a `torch.optim.Optimizer`"),
        ("never_saves", "train_resumes", "saves nothing in its checkpoint directory, 'saved'"),
        ("unseeded", "train_resumes", "not deterministic. In a second run, it starts with other weights"),
        ("vocabulary_from_set", "train_resumes", "not deterministic"),
    ],
)
def test_a_habit_is_reported(judge: Judge, job: Declare, habits: str, claim: str, words: str) -> None:
    assert words in judge(job(habits), claim, examples=40 if "checkpoint" in habits else 2)[claim]


@pytest.mark.parametrize(
    ("habits", "claim", "words"),
    [
        ("trusts_export", "train_keeps_checkpoints", "leaves `saved/final.pt` half written"),
        ("skips_export", "train_keeps_checkpoints", "finishes without `saved/final.pt`"),
        ("exports_without_loading", "train_resumes", "export without loading its checkpoint?"),
        ("ignores_last_save", "train_keeps_checkpoints", "saved after step 1\n  SIGTERM"),
    ],
)
def test_a_habit_of_a_single_process_is_reported(
    judge: Judge, job: Declare, habits: str, claim: str, words: str
) -> None:
    assert words in judge(job(habits, ranks=1), claim)[claim]


@pytest.mark.parametrize(
    ("habits", "words"),
    [
        ("links_best", "finishes without `saved/best.pt`"),
        ("trusts_first_shard", "finishes without `saved/shard1.pt`"),
        ("exports_each_epoch", "finishes with `saved/export/model.pt` from step 3"),
    ],
)
def test_a_lost_export_fails(judge: Judge, job: Declare, habits: str, words: str) -> None:
    text = judge(job(habits, ranks=1), "train_keeps_checkpoints", all_faults=True)["train_keeps_checkpoints"]
    assert words in text
    assert "Inconclusive" not in text


@pytest.mark.parametrize(
    ("habits", "words"),
    [("exports_under_random_name", "replaces it"), ("saves_best loses_optimizer", "has also trained differently")],
)
def test_an_export_that_cannot_be_compared(judge: Judge, job: Declare, habits: str, words: str) -> None:
    text = judge(job(habits, ranks=1), "train_keeps_checkpoints")["train_keeps_checkpoints"]
    assert "Inconclusive" in text
    assert words in text


def test_a_job_may_save_any_tensor_before_its_first_step(judge: Judge, job: Declare) -> None:
    assert judge(job("caches_data", ranks=1), "train_progress") == {}


def test_each_rank_may_export(judge: Judge, job: Declare) -> None:
    assert judge(job("exports_on_each_rank"), "train_resumes", "train_keeps_checkpoints") == {}


def test_a_log_beside_the_only_checkpoint_is_none(judge: Judge, job: Declare) -> None:
    assert judge(job("logs_steps saves_once", ranks=1), "train_keeps_checkpoints") == {}


def test_a_shutdown_that_hangs_fails_and_shows_where(judge: Judge, job: Declare) -> None:
    claim = "train_resumes_after_sigterm"
    text = judge(job("ignores_sigterm_and_hangs", timeout_seconds=15), claim, examples=1)[claim]
    assert "neither steps nor exits after the signal" in text
    assert 'File "variants.py"' in text


@pytest.mark.parametrize("name", ["saved/last.pt", "../other.pt"])
def test_a_write_from_cpp_to_a_real_file_is_stopped(judge: Judge, job: Declare, project: Path, name: str) -> None:
    before = files_of(project.parent)
    outside = job("writes_outside", env={"OUTSIDE": str(project / name)})
    assert f"was about to change {(project / name).resolve()}" in judge(outside, "train_progress")["train_progress"]
    assert files_of(project.parent) == before


def run_pytest(directory: Path, habits: str, *arguments: str) -> str:
    require("torch")
    shutil.copy(JOBS / "variants.py", directory)
    declaration = f"TestJob = pytorch.properties(pytorch.Job('variants.py {habits}', ranks=2, checkpoints='saved'))"
    directory.joinpath("test_job.py").write_text(f"from simharness.systems.training import pytorch\n{declaration}\n")
    command = [sys.executable, "-m", "pytest", "-q", *arguments]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False).stdout


def test_an_error_of_the_job_is_reported_once_without_a_traceback(tmp_path: Path) -> None:
    output = run_pytest(tmp_path, "never_steps")
    assert "1 failed, 7 skipped" in output
    assert "suite.py" not in output


def test_a_saved_failure_is_tried_first_until_it_is_fixed(tmp_path: Path) -> None:
    test = "test_job.py::TestJob::test_train_keeps_checkpoints"
    first = run_pytest(tmp_path, "forgets_torn_checkpoint", test, "--hypothesis-seed=1")
    assert f"replay: pytest {test} --hypothesis-seed=1" in first
    again = run_pytest(tmp_path, "forgets_torn_checkpoint", test, "--hypothesis-seed=2", "--sim-examples=1")
    assert [line for line in again.splitlines() if "SIGKILL" in line] == [
        line for line in first.splitlines() if "SIGKILL" in line
    ]
    assert "1 Fail in 0 examples, plus 1 for known failures" in again
    fixed = run_pytest(tmp_path, "", test, "--sim-examples=1")
    assert ("1 passed" in fixed, "--sim-examples skipped the search that found it" in fixed) == (True, True)
    assert list(tmp_path.glob(".simharness/training/*")) == []


def test_a_failure_that_version_0_5_saved_becomes_a_known_failure(tmp_path: Path) -> None:
    test = "test_job.py::TestJob::test_train_resumes"
    crashes = [{"position": {"steps": 4, "change": None}, "rank": 1, "signal": "SIGKILL", "restart_ranks": None}]
    old = tmp_path / ".simharness/training" / file_name(test, "test_train_resumes") / "crashes.json"
    old.parent.mkdir(parents=True)
    old.write_text(json.dumps(crashes))
    output = run_pytest(tmp_path, "loses_optimizer", test, "--sim-examples=1", "--sim-json=out.json")
    assert "SIGKILL for rank 1 before the update of step 5" in output
    (known,) = tmp_path.glob(".simharness/known/*")
    assert [json.loads(record["example"]) for record in json.loads(known.read_bytes())] == [crashes]
    assert old.exists(), "only a saved known failure or a Pass may replace it"
    (search,) = json.loads(tmp_path.joinpath("out.json").read_bytes())["searches"]
    assert (search["test"], search["verdict"], search["examples"], search["failing_examples"]) == (test, "Fail", 2, 1)
    assert tmp_path / search["failures"][0]["folder"] == old.parent
    assert "the known failure is forgotten" in run_pytest(tmp_path, "", test, "--sim-examples=1")
    assert (known.exists(), old.exists()) == (False, False)
