"""No goroutine starves while the tracer delays Go's monitor thread. `.ci/nightly starts` runs this with two versions of Go."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.documents import ROOT
from tests.processes.executable.support import needs, run

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("go", "cc")]
MAX_WAIT_US = 30_000
"""The monitor looks at least every 10 ms, and needs two looks to take the processor away."""
MAX_TIMER_DELAY_US = 1_100
"""Go's timers have a resolution of one millisecond."""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("go") / "waits"
    command = ["go", "build", "-ldflags=-s", "-o", path, ROOT / "tests/processes/apps/go_waits.go"]
    subprocess.run(command, env=os.environ | {"CGO_ENABLED": "1", "CC": "cc"}, check=True)
    return path


@pytest.mark.parametrize("order", ["first", "drawn"])
def test_no_goroutine_starves(program: Path, order: str) -> None:
    peers = {"a": {"command": ["./waits"], "files": {"waits": str(program)}, "thread_order": order}}
    ran = run(peers, seconds=30)
    assert not ran.failures()
    waits_us = {name: int(value) for name, value in (line.split(": ") for line in ran.printed())}
    assert waits_us.pop("timer") <= MAX_TIMER_DELAY_US
    assert len(waits_us) == 10
    assert max(waits_us.values()) <= MAX_WAIT_US, waits_us
    assert run(peers, seconds=30).digest == ran.digest
