"""The bug of the tutorial on a replicated store occurs without the simulator."""

import subprocess
import sys

import pytest

from simharness.processes.tracer.shared.installed import find_installed
from tests.documents import ROOT, block

EXAMPLE = ROOT / "examples/stream"


def test_the_example_is_the_test_of_the_tutorial_and_of_the_readme() -> None:
    example = EXAMPLE.joinpath("test_stream.py").read_text("utf-8")
    assert block("docs/tutorials/replicated_store.md", "file", "test_stream.py").text == example
    assert block("README.md", "from", "examples/stream/test_stream.py").text == example


@pytest.mark.slow
@pytest.mark.nightly
def test_real_replicas_differ() -> None:
    pytest.importorskip("nats")
    server = find_installed("nats-server")
    if not server or "v2.9.10" not in subprocess.check_output([server, "--version"], text=True):
        pytest.skip("needs nats-server 2.9.10")
    done = subprocess.run([sys.executable, EXAMPLE / "confirm.py", server], capture_output=True, text=True, check=False)
    assert done.stdout == "position 2 holds: acknowledged, never acknowledged\n", done.stderr
