"""A peer that changes a variable late, and then imports a shared package, still behaves as the real program."""

from pathlib import Path

import pytest

from tests.stateful.running import REPO, project, run_pytest

pytestmark = [pytest.mark.slow, pytest.mark.nightly]
PACKAGES = {
    "confstore": "import functools, os\n@functools.cache\ndef setting(name): return os.environ.get(name, 'unset')",
    "paylib": "import confstore\nMODE = confstore.setting('PAY_MODE')",
}
APP = """
import json, os, time

print("starting", flush=True)
time.sleep(0.1)
os.environ.update(json.loads(os.environ["SETTINGS"]))
import paylib

print("ready", flush=True)
assert paylib.MODE == os.environ["EXPECTED"]
time.sleep(1000)
"""
TESTS = """
import simharness as sim

def env(expected):
    return {"SETTINGS": '{"PAY_' + 'MODE": "unsafe"}', "EXPECTED": expected}

def make(expected, **options):
    @sim.test(sim.system(app=sim.service("python app.py", ready="ready", env=env(expected), **options)))
    def test(world):
        pass
    return test

test_program = make("unsafe")
test_executable = make("unset", executable=True)

class Property(sim.SimulationMachine):
    scenarios = sim.meshes("program", peers=2, config={"entry": "app", "env": env("unset")})
    faults = sim.faults()
    assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
    max_duration_ms = 500
"""


def test_the_search_starts_again_and_saves_the_setting(tmp_path: Path) -> None:
    site = project(tmp_path / "site-packages", **PACKAGES)
    folder = project(tmp_path / "project", app=APP, test_app=TESTS)
    env = {"PYTHONPATH": f"{REPO}:{site}"}
    for _ in range(2):  # the second session begins with the known failures
        out = run_pytest(folder, "-q", "--sim-examples=1", "--sim-shrink-seconds=0", env=env).stdout
        assert "2 failed, 1 passed" in out, out
        assert out.count("AssertionError at app.py:10: peer") >= 2, out
    files = sorted(folder.glob(".simharness/failures/*/scenario.toml"))
    assert {"shares_imports = false" in file.read_text("utf-8") for file in files} == {True}
