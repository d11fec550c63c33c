"""A program's directory has a random name. No part of it is left in a text that pytest or `reprlib` has cut."""

import subprocess
import sys
from pathlib import Path

import pytest

from simharness.processes.shared.event_log import EventLog

TEST = """
import os
import simharness as sim

@sim.test(sim.system(env={"MODE": "production", "WORKERS": "2"}))
def test_missing_variable():
    assert "STRICT" in os.environ, [os.getcwd()] * 3
"""


def test_each_cut_gives_the_same_text_for_two_directories() -> None:
    def masked(directory: str, cut: int, resumed: int) -> str:
        log = EventLog()
        log.directory = directory
        text = repr([directory, directory])
        return log.masked(f"{text[:cut]}...{text[resumed:]}")

    for cut in range(30):
        for resumed in range(30, 56):
            assert masked("/var/a-12/peer-345/files", cut, resumed) == masked("/var/w/ab/peer-678/files", cut, resumed)


def test_other_paths_stay() -> None:
    log = EventLog()
    log.directory = "/var/a-12/peer-345/files"
    assert log.masked("Cleaning /var... and .../files") == "Cleaning /var... and .../files"


@pytest.mark.slow
def test_a_failed_assert_is_not_reported_as_nondeterminism(tmp_path: Path) -> None:
    (tmp_path / "test_home.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "--hypothesis-seed=1", "--sim-examples=2"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "assert 'STRICT' in environ" in done.stdout
    assert "differ" not in done.stdout + done.stderr
