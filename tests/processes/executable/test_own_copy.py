"""Helper processes run the engine's copy of the package, also if another copy comes first on the search path."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.documents import ROOT

_ENGINE = """
import sys
import simharness
sys.path.insert(0, sys.argv[1])
from tests.processes.executable.support import run, shell
print(run({"a": shell("echo traced")}).printed(), run({"a": {"entry": "greeting:main"}}).printed())
"""


@pytest.mark.slow
def test_the_tracer_and_the_fork_server_ignore_another_copy(tmp_path: Path) -> None:
    tmp_path.joinpath("simharness").mkdir()
    tmp_path.joinpath("simharness/__init__.py").write_text("raise SystemExit('this is the other copy')")
    tmp_path.joinpath("greeting.py").write_text("def main(): print('forked')")
    command = [sys.executable, "-c", _ENGINE, tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.stdout == "['traced'] ['forked']\n", done.stderr
