"""Nothing stays when the process of the engine ends, even without any cleanup of its own."""

import gc
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation
from tests.documents import ROOT
from tests.processes.running import MS, run

ABRUPT = "import os; from tests.processes.running import run; run('waiting:forever', seconds=3); os._exit(0)"


@pytest.mark.slow
def test_an_engine_that_ends_abruptly_leaves_no_file(tmp_path: Path) -> None:
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    subprocess.run([sys.executable, "-c", ABRUPT], cwd=ROOT, env=environment, check=True, timeout=60)
    deadline = time.monotonic() + 20
    while list(tmp_path.iterdir()) and time.monotonic() < deadline:
        time.sleep(0.05)
    assert list(tmp_path.iterdir()) == []


def descendants() -> int:
    """Count the processes that this one has started, directly or not."""
    lines = subprocess.run(["ps", "-A", "-o", "pid=,ppid=,comm="], capture_output=True, text=True, check=True).stdout
    parents = {
        pid: parent for pid, parent, name in (line.split(None, 2) for line in lines.splitlines()) if name != "ps"
    }
    found = [str(os.getpid())]
    for parent in found:
        found += [pid for pid in parents if parents[pid] == parent]
    return len(found) - 1


@pytest.mark.slow
@pytest.mark.parametrize("count", [20, pytest.param(1_000, marks=[pytest.mark.slow, pytest.mark.nightly])])
def test_restarts_leave_nothing(count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After kills and restarts, there are as many processes, descriptors and files as after a run without them."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    def left(*mutations: Mutation) -> tuple[int, int, int]:
        run("waiting:forever", seconds=1 + count // 50, mutations=mutations, preload=["calendar"])
        gc.collect()  # the files of a machine are removed together with its disk
        return descendants(), len([*Path("/dev/fd").iterdir()]), len([*tmp_path.rglob("*")])

    restarts = [
        (PeerKill(at_ns=(2 * n + 1) * 10 * MS, peer="a"), PeerResurrect(at_ns=(2 * n + 2) * 10 * MS, peer="a"))
        for n in range(count)
    ]
    assert left(*(fault for pair in restarts for fault in pair)) == left()
