"""Coverage of the code of programs."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.documents import ROOT

NODE = """
import time

def main():
    time.sleep(1.5)
    print(str("awake"))
    time.sleep(100)
    print("never")
"""
RUN = """
import sys
sys.path.insert(0, ".")
from simharness.model.mutations import Stall
from tests.processes.running import run
stall = Stall(at_ns=0, peer="a", duration_ns=2 * 10**9, delay_ns=1000, prob_ppm=10**6)
ran = run("covered.node:main", peers=("a",), seconds=3, mutations=(stall,))
assert ran.printed() == ["awake"]
assert sum("awake" in event["line"] for event in ran.of("a", "ProgramStalled")) == 2
run("covered.node:main", peers=("b",), seconds=1)
"""


@pytest.mark.slow
def test_lines_that_programs_run_are_counted(tmp_path: Path) -> None:
    """`coverage run` also measures the peers, though they are killed at the end of the run. Stalls occur as without it."""
    pytest.importorskip("coverage")
    tmp_path.joinpath("covered").mkdir()
    tmp_path.joinpath("covered/__init__.py").touch()
    tmp_path.joinpath("covered/node.py").write_text(NODE.lstrip())
    tmp_path.joinpath("go.py").write_text(RUN)

    def coverage(*arguments: str) -> str:
        command = [sys.executable, "-m", "coverage", *arguments]
        environment = {"PYTHONPATH": str(ROOT)}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True).stdout

    coverage("run", "--source=covered", "go.py")
    assert len([*tmp_path.glob(".coverage.[ab].*")]) == 2
    coverage("combine")
    assert coverage("report", "--show-missing").splitlines()[3].split()[1:] == ["6", "1", "83%", "7"]
