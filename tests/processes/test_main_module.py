"""`__main__` and `SystemExit` behave as in the interpreter."""

import subprocess
import sys

import pytest

from simharness.processes.guest.main_module import exit_message, exit_status
from tests.processes.running import run


@pytest.mark.parametrize("code", [None, 0, 3, -1, 256, True, 0.0, "", "no disk"])
def test_an_exit_ends_as_in_the_interpreter(code: object) -> None:
    command = [sys.executable, "-I", "-S", "-c", f"raise SystemExit({code!r})"]
    real = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (exit_status(code), exit_message(code)) == (real.returncode, real.stderr)


@pytest.mark.slow
def test_the_globals_of_a_program_live_until_its_exit() -> None:
    assert run("main_module", args=["x"]).printed() == ["True ['x']", "still main: True", "finalized"]
