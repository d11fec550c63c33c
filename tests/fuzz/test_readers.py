"""The command that tries mutated files works."""

import subprocess
import sys

import pytest

from tests.documents import ROOT


@pytest.mark.slow
def test_a_few_files_for_each_reader() -> None:
    """Every reader gives an answer to each file."""
    words = [sys.executable, "-m", "tests.fuzz.readers", "--files", "40", "--seed", "1"]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count(" 40 files, ") == 5
