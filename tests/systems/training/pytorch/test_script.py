"""A rank runs its script as `python` does, which is the oracle."""

import subprocess
import sys
from pathlib import Path

import pytest

from simharness.systems.training.pytorch.records import Command
from tests.systems.training.pytorch.running import require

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


@pytest.mark.parametrize("code", [None, 0, False, 1, -1, "", "failed", 0.0, []], ids=repr)
def test_a_rank_finishes_only_if_python_would_exit_with_status_0(tmp_path: Path, code: object) -> None:
    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([sys.executable, *arguments], cwd=tmp_path, capture_output=True, text=True, check=False)

    tmp_path.joinpath("train.py").write_text(f"import sys; sys.exit({code!r})", encoding="utf-8")
    command = Command("train.py", is_module=False, arguments=())
    expected, found = run("train.py"), run("-c", RANK.format(command=command) + "print('finished')")
    assert (found.returncode, found.stderr) == (expected.returncode, expected.stderr)
    assert ("finished" in found.stdout) == (expected.returncode == 0)


BROKEN_PIPE = """
import os
from simharness.systems.training.pytorch.guest.forked_rank import _shut_down
read_end, write_end = os.pipe()
os.close(read_end)
files = [open(os.dup(write_end), "w"), open("log", "w"), open(write_end, "w")]
for file in files:
    file.write("data")
_shut_down()
os._exit(0)
"""


@pytest.mark.slow
def test_a_forked_rank_flushes_its_files_although_one_is_a_broken_pipe(tmp_path: Path) -> None:
    require("torch")
    subprocess.run([sys.executable, "-c", BROKEN_PIPE], cwd=tmp_path, check=True)
    assert tmp_path.joinpath("log").read_text(encoding="utf-8") == "data"
