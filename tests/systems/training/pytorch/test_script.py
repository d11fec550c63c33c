"""A rank runs its script as `python` does, which is the oracle. None of this needs torch."""

import subprocess
import sys
from pathlib import Path

import pytest

from simharness.systems.training.pytorch.records import Command

# It defines no function, because a function would keep the globals alive.
SCRIPT = """
import atexit, sys, weakref
model = frozenset([1])
atexit.register(print, weakref.WeakSet([model]))
print(__name__, __file__, __package__, type(__builtins__), type(__loader__), sys.argv, sys.path[0])
"""
RANK = """
from pathlib import Path
from simharness.systems.training.pytorch.guest.script import Command, run_script
run_script({command!r}, Path.cwd())
"""


@pytest.mark.parametrize("ending", ["", "sys.exit()"])
@pytest.mark.parametrize("is_module", [False, True])
def test_a_script_sees_what_it_would_under_python(tmp_path: Path, ending: str, *, is_module: bool) -> None:
    def lines_printed_by(*arguments: str) -> list[str]:
        return subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, text=True).splitlines()

    script = tmp_path.resolve() / "train.py"
    script.write_text(SCRIPT + ending, encoding="utf-8")
    command = Command("train" if is_module else "train.py", is_module, ("--epochs", "2"))
    start = ["-m", "train"] if is_module else [str(script)]

    expected, expected_at_exit = lines_printed_by(*start, *command.arguments)
    found, found_at_exit = lines_printed_by("-c", RANK.format(command=command))
    assert "to 'frozenset'" in expected_at_exit
    assert "to 'frozenset'" in found_at_exit, "the globals were freed before the exit"
    assert found == expected
