"""The saved files and events of service tests name none of our modules."""

from pathlib import Path

import pytest

import simharness as sim
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import ScenarioError
from tests.services.apps import cases
from tests.services.test_runs import FAILURES, scenario_of
from tests.stateful.running import project, run_pytest
from tests.support.test_internal_names import INTERNAL_NAME

RACE = """
import threading, time

def test_race():
    done = []
    def work():
        done.append(len(str(1)))
    thread = threading.Thread(target=work)
    thread.start()
    time.sleep(0.002)
    assert done
"""
NEVER_READY = """
import simharness as sim

@sim.test(sim.system(api=sim.service("python -m http.server 81", ready=80)))
def test_start(world):
    assert world.logs("api")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "options"), [(NEVER_READY, ()), (RACE, ("--simulate",))], ids=["service", "existing"]
)
@pytest.mark.nightly
def test_a_freshly_saved_file_names_no_module(source: str, options: tuple[str, ...], tmp_path: Path) -> None:
    result = run_pytest(project(tmp_path, test_it=source), "--hypothesis-seed=1", *options)
    files = list(tmp_path.rglob("*.toml"))
    assert files, result.stdout
    for file in files:
        assert INTERNAL_NAME.findall(file.read_text("utf-8")) == []


def test_the_loader_supplies_the_runner_and_refuses_another() -> None:
    scenario = scenario_of(cases.sends_one_request)
    text = emit(scenario)
    assert INTERNAL_NAME.findall(text) == []
    assert loads(text, KINDS).peers == scenario.peers
    before, header, after = text.rpartition("[peers.kind_config]\n")
    with pytest.raises(ScenarioError, match="remove this setting"):
        loads(f'{before}{header}entry = "json.tool"\n{after}', KINDS)


@pytest.mark.slow
@pytest.mark.parametrize("name", FAILURES)
def test_the_events_of_a_failed_test_hold_none_of_our_paths(name: str) -> None:
    trace = sim.simulate(scenario_of(getattr(cases, name))).trace
    assert trace.of_kind("ProgramFailed")
    assert INTERNAL_NAME.findall(str([event.event for event in trace.events])) == []
