"""`watch` as a process: it does not wake itself, and what it has started ends with it."""

import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.support import HOLDS, Terminal, command, environment

_PATIENCE_S = 60


def _until(reached: Callable[[], bool]) -> bool:
    give_up = time.monotonic() + _PATIENCE_S
    while not reached() and time.monotonic() < give_up:
        time.sleep(0.1)
    return reached()


def _start(directory: Path, file: str) -> subprocess.Popen[bytes]:
    """Watch a file that lies in the system's temporary directory."""
    with directory.joinpath("lines").open("wb") as lines:
        return subprocess.Popen(
            command("watch", str(directory / file), "--json"),
            cwd=directory,
            env=environment() | {"TMPDIR": str(directory)},
            stdout=lines,
        )


@pytest.mark.slow
def test_a_watcher_does_not_watch_what_it_writes(simharness: Terminal) -> None:
    """One turn, then none until the file changes; so it is with two watchers in one place."""
    file = simharness.write("x.toml", HOLDS)
    lines = simharness.directory / "lines"
    watcher = _start(simharness.directory, file)
    try:
        assert _until(lambda: lines.read_bytes().count(b"\n") == 1)
        scratch = simharness.directory / ".simharness-watch-other"
        scratch.mkdir()
        scratch.joinpath("scenario.toml").write_text("name = 1")
        time.sleep(2)
        assert lines.read_bytes().count(b"\n") == 1
        simharness.write("x.toml", HOLDS)
        assert _until(lambda: lines.read_bytes().count(b"\n") == 2)
    finally:
        watcher.send_signal(signal.SIGINT)
        watcher.wait()


@pytest.mark.slow
def test_children_end_with_the_watcher(simharness: Terminal) -> None:
    """Even if the watcher is killed."""
    file = simharness.write("endless.toml", duration_ns=2**62)
    path = str(simharness.directory / file)

    def processes() -> int:
        return len(subprocess.run(["pgrep", "-f", path], capture_output=True, check=False).stdout.splitlines())

    watcher = _start(simharness.directory, file)
    try:
        assert _until(lambda: processes() == 2)
        time.sleep(1)
    finally:
        watcher.kill()
        watcher.wait()
    assert _until(lambda: processes() == 0)
