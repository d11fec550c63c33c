"""An edit that keeps the size and the mtime of a file takes effect, although Python trusts the old bytecode."""

import os
import py_compile
import subprocess
import sys
from pathlib import Path

import pytest

from tests.stateful.running import REPO, run_pytest

APP = """
import simharness as sim

BUG = {}

class Node(sim.Node):
    def on_start(self):
        self.record("Bug" if BUG else "Fine")

KIND = sim.JsonKind("app:KIND", Node)
"""
SCRIPT = 'import json, flag\nprint(json.dumps({"kind": "Bug" if flag.BUG else "Fine"}))\n'
SCENARIO = """
name = "stale"
seed = 1
duration_ns = 1_000_000_000
peers = [{}]
assertions = [{{ kind = "event_count", event_kind = "Bug", max = 0 }}]
"""
NODE = '{ id = "a", kind = "app:KIND" }'


def add_bug_behind_bytecode(source: Path, text: str = "BUG = {}\n") -> None:
    source.write_text(text.format(0), "utf-8")
    os.utime(source, (1, 1))
    for optimize in (0, 1):
        py_compile.compile(str(source), optimize=optimize, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    source.write_text(text.format(1), "utf-8")
    os.utime(source, (1, 1))


def run_python(project: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "PYTHONPATH": str(REPO), "PYTHONDONTWRITEBYTECODE": "1"}
    return subprocess.run(
        [sys.executable, *arguments], cwd=project, env=env, capture_output=True, text=True, check=False
    )


def check_that_the_edited_code_runs(peer: str, tmp_path: Path) -> None:
    add_bug_behind_bytecode(tmp_path / "app.py", APP)
    add_bug_behind_bytecode(tmp_path / "flag.py")
    tmp_path.joinpath("script.py").write_text(SCRIPT, "utf-8")
    tmp_path.joinpath("stale.toml").write_text(SCENARIO.format(peer), "utf-8")
    done = run_python(tmp_path, "-m", "simharness", "run", "stale.toml", "--no-page")
    assert done.returncode == 1, done.stdout + done.stderr
    assert "a Bug" in done.stdout


@pytest.mark.slow
def test_the_command_runs_the_edited_code(tmp_path: Path) -> None:
    check_that_the_edited_code_runs(NODE, tmp_path)


@pytest.mark.slow
def test_pytest_imports_the_edited_code(tmp_path: Path) -> None:
    add_bug_behind_bytecode(tmp_path / "flag.py")
    tmp_path.joinpath("conftest.py").write_text("import flag\n", "utf-8")
    tmp_path.joinpath("test_flag.py").write_text("import flag\ndef test():\n    assert not flag.BUG\n", "utf-8")
    assert "1 failed" in run_pytest(tmp_path, "-q").stdout


@pytest.mark.slow
def test_pytest_runs_an_edited_test(tmp_path: Path) -> None:
    """Older versions of pytest validate their rewritten bytecode as Python does."""
    source = tmp_path / "test_edited.py"
    for bug, expected in ((0, "1 passed"), (1, "1 failed")):
        source.write_text(f"def test():\n    assert not {bug}\n", "utf-8")
        os.utime(source, (1, 1))
        assert expected in run_pytest(tmp_path, "-q", env={"PYTHONDONTWRITEBYTECODE": ""}).stdout


@pytest.mark.slow
@pytest.mark.parametrize(("name", "is_readable"), [("flag.hook-1.pyc", False), ("flag.txt", True), ("other.pyc", True)])
def test_a_loader_hides_only_the_cache_of_its_own_module(name: str, is_readable: bool, tmp_path: Path) -> None:
    tmp_path.joinpath(name).write_text("older than the source", "utf-8")
    tmp_path.joinpath("flag.py").touch()
    code = f"""
from importlib.machinery import SourceFileLoader
from simharness.support.stale_bytecode import ignore_stale_bytecode
ignore_stale_bytecode()
SourceFileLoader("flag", "flag.py").get_data({name!r})
"""
    done = run_python(tmp_path, "-c", code)
    assert (done.returncode == 0, "FileNotFoundError" in done.stderr) == (is_readable, not is_readable), done.stderr


@pytest.mark.slow
def test_a_worker_imports_the_edited_code(tmp_path: Path) -> None:
    add_bug_behind_bytecode(tmp_path / "flag.py")
    code = """
import pickle
from simharness.support.worker_process import WorkerProcess, WorkerSetup, result_of
worker = WorkerProcess(WorkerSetup.of(eval))
worker.send(pickle.dumps("__import__('flag').BUG"))
print(result_of(worker.answer()))
"""
    assert run_python(tmp_path, "-c", code).stdout == "1\n"
