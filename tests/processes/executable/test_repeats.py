"""How often a property with executables repeats its examples to check determinism."""

from pathlib import Path

import pytest

from tests.stateful.running import project, run_pytest

pytestmark = pytest.mark.slow
_PROPERTY = """
import os
import simharness as sim

LOG = os.path.abspath("log")
CONFIG = {{"command": ["sh", "-c", "echo run >> $LOG/runs; {script}"], "writable": [LOG], "env": {{"LOG": LOG}}}}

class CountsItsRuns(sim.SimulationMachine):
    scenarios = sim.meshes("executable", peers=1, config=CONFIG)
    assertions = (sim.EventCount(event_kind="ProgramStarted", min=1),)
    max_duration_ms = 1_000
"""
_OPTIONS = ("--sim-examples=2", "--sim-jobs=1", "--hypothesis-seed=1")


def write_project(path: Path, script: str) -> Path:
    path.joinpath("log").mkdir()
    return project(path, test_runs=_PROPERTY.format(script=script))


def test_only_the_first_and_the_largest_example_run_again(tmp_path: Path) -> None:
    done = run_pytest(write_project(tmp_path, "true"), *_OPTIONS)
    assert done.returncode == 0, done.stdout
    assert len(tmp_path.joinpath("log/runs").read_text().split()) == 4


def test_the_one_repeat_finds_nondeterminism(tmp_path: Path) -> None:
    done = run_pytest(write_project(tmp_path, "wc -l < $LOG/runs"), *_OPTIONS)
    assert done.returncode == 1, done.stdout
    assert "two runs" in done.stdout
