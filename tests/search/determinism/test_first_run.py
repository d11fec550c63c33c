"""The default profile notices a first run that leaves something behind for the later runs."""

import pytest

import simharness as sim
from tests.stateful.running import explore, project, run_pytest

pytestmark = pytest.mark.slow

_APP = """
import os, sys, time
print("ready", os.path.exists(sys.argv[1] + "/warm"), flush=True)
open(sys.argv[1] + "/warm", "w").close()
time.sleep(1000)
"""
_SERVICE_TEST = """
import simharness as sim

@sim.test(sim.system(app=sim.service("python -m warming {cache}", ready="ready", writable=["{cache}"])))
def test_first(world):
    assert world.logs("app")
"""


@pytest.fixture
def cache(tmp_path, monkeypatch):
    tmp_path.joinpath("warming.py").write_text(_APP)
    tmp_path.joinpath("cache").mkdir()
    monkeypatch.chdir(tmp_path)
    return str(tmp_path / "cache")


def test_a_property(cache):
    class First(sim.SimulationMachine):
        scenarios = sim.meshes("program", peers=1, config={"entry": "warming", "args": [cache], "writable": [cache]})
        max_duration_ms, max_examples = 1_000, 3
        assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)

    _, error = explore(First)
    assert error.failure.kind == "nondeterminism"


def test_a_service_test(cache, tmp_path):
    result = run_pytest(project(tmp_path, test_first=_SERVICE_TEST.format(cache=cache)), "--sim-examples=3")
    assert "two runs of one scenario differ" in result.stdout
