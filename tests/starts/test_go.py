"""Delaying Go's monitor thread neither starves goroutines nor hides their races.

`.ci/nightly starts` runs this with two versions of Go.
"""

import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.documents import ROOT
from tests.processes.executable.support import needs, run

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("go", "cc")]
MAX_WAIT_US = 30_000
"""The monitor looks at least every 10 ms, and needs two looks to take the processor away."""
MAX_TIMER_DELAY_US = 1_100
"""Go's timers have a resolution of one millisecond."""


def go_peer(source: str, directory: Path, order: str) -> dict[str, Any]:
    """Compile a program of tests/processes/apps, and return a peer that runs it."""
    path = directory / "program"
    command = ["go", "build", "-ldflags=-s", "-o", path, ROOT / "tests/processes/apps" / source]
    subprocess.run(command, env=os.environ | {"CGO_ENABLED": "1", "CC": "cc"}, check=True)
    return {"a": {"command": ["./program"], "files": {"program": str(path)}, "thread_order": order}}


@pytest.mark.parametrize("order", ["first", "drawn"])
def test_no_goroutine_starves(tmp_path: Path, order: str) -> None:
    peers = go_peer("go_waits.go", tmp_path, order)
    ran = run(peers, seconds=30)
    assert not ran.failures()
    waits_us = {name: int(value) for name, value in (line.split(": ") for line in ran.printed())}
    assert waits_us.pop("timer") <= MAX_TIMER_DELAY_US
    assert len(waits_us) == 10
    assert max(waits_us.values()) <= MAX_WAIT_US, waits_us
    assert run(peers, seconds=30).digest == ran.digest


def test_goroutines_still_interleave_in_short_calls(tmp_path: Path) -> None:
    peers = go_peer("go_race.go", tmp_path, "drawn")
    lost_rounds = [int(run(peers, seconds=3, seed=seed).printed()[0]) for seed in range(3)]
    assert sum(lost_rounds) >= 3
