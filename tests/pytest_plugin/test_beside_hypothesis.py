"""simharness changes nothing in Hypothesis for the other tests of a process."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.stateful.running import REPO, project, pytest_command

_SCRIPT = Path(__file__).with_name("beside_hypothesis.py").read_text("utf-8")
_PROPERTY = """
from hypothesis import settings, strategies as st
from hypothesis.stateful import rule
import simharness as sim

KIND = sim.JsonKind("test_it:KIND", sim.Node)

@settings(max_examples=3)
class Ours(sim.SimulationMachine):
    scenarios, max_duration_ms = sim.meshes(KIND, peers=1), 100

    @rule(value=st.integers() | st.text())
    def draw(self, value):
        assert value is not None
"""


def seen(place: Path, module: str, *options: str, **env: str) -> Any:
    project(place, test_it=module, test_script=_SCRIPT)
    command = [sys.executable, "test_script.py", "test_it.py", "--hypothesis-seed=1", *options]
    done = subprocess.run(command, cwd=place, env=env, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout, done.stdout + done.stderr
    return json.loads(place.joinpath("seen.json").read_text("utf-8"))


@pytest.mark.slow
def test_other_tests_see_the_same_hypothesis(tmp_path):
    """Its state changes only as in any pytest session, and a seed draws the same examples."""
    # Hypothesis draws constants from each module outside site-packages, so a checkout would change the examples.
    installed = tmp_path / "site-packages"
    installed.mkdir()
    installed.joinpath("simharness").symlink_to(REPO / "simharness")
    options = pytest_command()[3:]  # those after `python -m pytest`
    ours = seen(tmp_path / "ours", _PROPERTY, *options, PYTHONPATH=str(installed))
    without = seen(tmp_path / "without", "def test_it(): pass", "-p", "no:simharness")
    assert ours["changed by imports"] == []
    assert ours == without
    assert min(len(ours["given"]), len(ours["machine"])) >= 200
