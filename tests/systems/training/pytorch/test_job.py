"""The declaration of a job, its crash points and its private files. None of this needs torch."""

import os
import sys
from pathlib import Path

import pytest

from simharness.processes.containment.write_access import Change
from simharness.support.errors import InputError
from simharness.systems.training import pytorch
from simharness.systems.training.pytorch.job import leading_imports
from simharness.systems.training.pytorch.records import Command, Import
from simharness.systems.training.pytorch.runner.crashes import FileChange, Point, Position, kills_at
from simharness.systems.training.pytorch.runner.file_calls import FileCall
from simharness.systems.training.pytorch.runner.workspace import ForbiddenChangeError, Workspace
from tests.documents import block
from tests.systems.training.pytorch.running import JOBS

VALID = {"command": "train.py", "ranks": 2, "checkpoints": "out", "directory": JOBS}


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"command": "torchrun train.py"}, "Leave out the launcher"),
        ({"command": "train.py 'x"}, "cannot be split"),
        ({"command": "missing.py"}, "there is no missing.py"),
        ({"directory": "missing"}, "is not a directory"),
        ({"ranks": True}, r"Job\(ranks\)"),
        ({"checkpoints": "/mnt/out"}, "a relative path"),
        ({"checkpoints": "a/../.."}, "a relative path"),
        ({"checkpoints": None, "resume": "--resume"}, "must name a directory"),
        ({"ranks": 1, "one_worker": ""}, "only one rank"),
        ({"other_ranks": {2: ""}}, "other numbers"),
        ({"other_ranks": [4]}, "a mapping"),
        ({"env": {"A": 1}}, r"Job\(env\)"),
        ({"writable": "logs"}, "a list in which each item is a string"),
    ],
)
def test_a_wrong_job_is_refused(settings: dict, words: str) -> None:
    with pytest.raises(InputError, match=words):
        pytorch.properties(pytorch.Job(**VALID | settings))


def test_wrong_arguments_for_a_job_are_refused() -> None:
    job = pytorch.Job(**VALID)
    with pytest.raises(InputError, match="train_resumes"):
        pytorch.properties(job, without=["resumes"])
    with pytest.raises(InputError, match="must divide the 2 ranks"):
        pytorch.Cluster(job, machines=3)
    with pytest.raises(InputError, match="top level"):
        pytorch.Cluster(pytorch.Job(**VALID, resume=lambda _: ""), machines=1)


@pytest.mark.parametrize("writable", [".", "out", "out/logs", str(JOBS)])
def test_a_cluster_cannot_reach_the_real_checkpoints(writable: str) -> None:
    with pytest.raises(InputError, match="overlaps the checkpoint directory"):
        pytorch.Cluster(pytorch.Job(**VALID, writable=[writable]), machines=1)
    pytorch.Cluster(pytorch.Job(**VALID, writable=["logs"]), machines=1)


def test_a_job_has_the_properties_whose_needs_it_meets() -> None:
    tests = pytorch.properties(pytorch.Job(**VALID | {"ranks": 1, "checkpoints": None}), without=["train_progress"])
    assert [name for name in vars(tests) if name.startswith("test_")] == [
        "test_train_sample_accounting",
        "test_train_epochs_shuffled",
    ]


def test_the_reference_shows_the_job_of_the_tutorial() -> None:
    tutorial = block("docs/tutorials/pytorch.md", "file", "test_train.py")
    assert block("docs/reference/pytorch.md", "job", "tutorial").text in tutorial.text


@pytest.mark.parametrize("code", ["import own", "os.environ['A'] = 'b'"])
def test_only_libraries_before_the_first_code_are_preloaded(tmp_path: Path, code: str) -> None:
    tmp_path.joinpath("own.py").touch()
    tmp_path.joinpath("train.py").write_text(f"'Title'\nimport os\nfrom pytest import mark\n{code}\nimport json\n")
    imports = leading_imports(Command("train.py", is_module=False, arguments=()), tmp_path)
    assert imports == (Import("os", ()), Import("pytest", ("mark",)))


def test_a_long_write_has_three_crash_points() -> None:
    write = FileChange("write", "last.pt", is_checkpoint=True, is_in_background=False)
    points = [*(Point(Position(1, number), write) for number in range(9)), Point(Position(1))]
    assert [crash.position.change for crash in kills_at([points])] == [0, 1, 8, None]


@pytest.mark.skipif(sys.platform != "linux", reason="needs `renameat2`")
def test_a_change_reaches_only_a_copy_of_the_project(tmp_path: Path) -> None:
    project = tmp_path / "project"
    for path in (project / "out/saved/last", project / "out/log", project / "data/rows"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("mine")
    tmp_path.joinpath("run").mkdir()
    workspace = Workspace(tmp_path / "run", project, "out/saved", [str(project / "out")], {})

    def write(path: Path) -> None:
        workspace.admit(FileCall(0, os.getpid(), "open", [(str(path), Change.CONTENT)], ""))
        with path.open("a") as file:
            file.write(" changed")

    assert list(workspace.checkpoints.iterdir()) == []
    write(workspace.project / "data/rows")
    write(project / "out/log")
    write(workspace.project / "../beside")
    assert not tmp_path.joinpath("beside").exists()
    for forbidden in (project / "data/rows", project / "out/saved/last", tmp_path / "other"):
        with pytest.raises(ForbiddenChangeError):
            write(forbidden)
    assert workspace.project.joinpath("data/rows").read_text() == "mine changed"
    assert [project.joinpath(name).read_text() for name in ("data/rows", "out/log")] == ["mine", "mine changed"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs `renameat2`")
def test_a_script_may_create_a_writable_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("project", "run", "home"):
        tmp_path.joinpath(name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    env = {"HF_HOME": str(tmp_path / "big/models")}
    workspace = Workspace(tmp_path / "run", tmp_path / "project", "out", [str(tmp_path / "logs")], env)

    def admit(operation: str, name: str, change: Change) -> None:
        workspace.admit(FileCall(0, os.getpid(), operation, [(str(tmp_path / name), change)], ""))

    for name in ("home/.cache", "big", "big/models", "logs"):
        admit("mkdir", name, Change.NEW_DIRECTORY)
    with pytest.raises(ForbiddenChangeError):
        admit("mkdir", "big/other", Change.NEW_DIRECTORY)
    with pytest.raises(ForbiddenChangeError):
        admit("rename", "big", Change.ENTRY)
