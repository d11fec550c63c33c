"""A child and its descendants end with `stop`, with `kill`, and with their parent.

Each of them holds the same pipe. So the end of its output shows that all have ended.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from simharness.support.child_process import ChildProcess, run_module

STUBBORN = "trap '' TERM HUP INT; sleep 600 & echo started; wait"
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}


def test_kill_includes_grandchildren() -> None:
    """They ignore polite signals. A second kill does nothing."""
    with ChildProcess(["sh", "-c", STUBBORN], **PIPES) as child:
        assert child.stdout.readline() == b"started\n"
        assert os.getpgid(child.pid) != os.getpgrp()
        child.kill()
        assert (child.returncode, child.stdout.read()) == (-signal.SIGKILL, b"")


def test_stop_lets_the_child_clean_up() -> None:
    """It sees the end of its input, and ends with its own exit code."""
    child = ChildProcess(["sh", "-c", "read _; sleep 0.05; exit 7"], grace_s=600, **PIPES)
    child.stop()
    assert child.returncode == 7


@pytest.mark.slow
def test_stop_kills_after_the_grace_period() -> None:
    """The child does not read its input."""
    child = ChildProcess(["sleep", "600"], grace_s=1)
    child.stop()
    assert child.returncode == -signal.SIGKILL


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "grace_s", "last_output"),
    [
        (STUBBORN, 0, b""),
        ("sleep 600 & echo started; kill -s STOP $$", 0, b""),
        ("sleep 600 & echo started; read _; sleep 0.05; echo cleaned", 30, b"cleaned\n"),
        pytest.param(STUBBORN, 1, b"", marks=pytest.mark.slow),
    ],
)
def test_no_descendant_outlives_a_killed_parent(script: str, grace_s: int, last_output: bytes) -> None:
    """Also if the child is stopped. With a grace period, it can clean up first."""
    code = f"""from simharness.support.child_process import *
child = ChildProcess(["sh", "-c", {script!r}], grace_s={grace_s}, stdin=subprocess.PIPE)
os.write(1, b"started\\n")
child.wait()"""
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, bufsize=0) as parent:
        assert parent.stdout.readline() == parent.stdout.readline() == b"started\n"
        parent.kill()
        assert parent.communicate(timeout=60)[0] == last_output


def test_a_forked_copy_of_the_parent_kills_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has the same object, and runs the same finalizers."""
    with ChildProcess(["cat"], **PIPES) as child:
        with monkeypatch.context() as fork:
            fork.setattr(os, "getpid", lambda: 0)
            child.kill()
        assert child.communicate(b"alive")[0] == b"alive"


def test_a_missing_command_leaves_no_watchdog() -> None:
    """A watchdog that is dropped while it runs would give a ResourceWarning, which is an error here."""
    with pytest.raises(FileNotFoundError):
        ChildProcess(["/no/such/command"])


def test_a_module_runs_with_its_own_temporary_directory(tmp_path: Path) -> None:
    """Its output and its exit code are returned."""
    tmp_path.joinpath("probe.py").write_text("import os; print(os.environ['TMPDIR']); raise SystemExit(3)", "utf-8")
    done = run_module("probe", scratch="/scratch", directory=tmp_path)
    assert (done.returncode, done.stdout) == (3, b"/scratch\n")
