"""Saved files and events name none of our modules, so they survive an edit or a move of our code."""

import re
import textwrap
import traceback
from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.shared.event_log import EventLog
from simharness.simulator.checks.named_check import with_parameters
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.simulator.scenario_files.named_check import import_check
from simharness.support import own_package
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError, ScenarioError
from simharness.support.internal_names import without_internals
from tests.services.apps import cases
from tests.services.test_runs import FAILURES, scenario_of
from tests.stateful.running import REPO, project, run_pytest

PUBLIC_PROGRAM = r'simharness\.systems\.training\.pytorch"'
"""The machines of a `pytorch.Cluster` run the package that its test imports, so that name cannot change either."""
INTERNAL_NAME = re.compile(rf"(?<!\.)(?!{PUBLIC_PROGRAM})simharness(?:\.[a-z_]+\.\w+|/[\w/]+\.py)")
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


def test_no_saved_file_of_the_repository_names_a_module() -> None:
    folders = ("docs", "examples", "properties", "scenarios", "simharness")
    files = [file.relative_to(REPO) for folder in folders for file in REPO.joinpath(folder).rglob("*.toml*")]
    kept = [file for file in files if not any(part.startswith(".") for part in file.parts)]  # not the output of runs
    assert len(kept) > 100
    assert [file for file in kept if INTERNAL_NAME.search(REPO.joinpath(file).read_text("utf-8"))] == []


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


def test_each_of_our_checks_is_saved_by_its_name() -> None:
    decorated = re.compile(r"^@(?:sim\.)?check\b.*\ndef (\w+)", re.MULTILINE)
    sources = [file.read_text("utf-8") for file in Path(own_package.PACKAGE).rglob("*.py")]
    names = [name for source in sources for name in decorated.findall(source)]
    assert "linearizable" in names
    assert [with_parameters(import_check(name)).kind for name in names] == names


@pytest.mark.slow
@pytest.mark.parametrize("name", FAILURES)
def test_the_events_of_a_failed_test_hold_none_of_our_paths(name: str) -> None:
    trace = sim.simulate(scenario_of(getattr(cases, name))).trace
    assert trace.of_kind("ProgramFailed")
    assert INTERNAL_NAME.findall(str([event.event for event in trace.events])) == []


@pytest.mark.parametrize("prefix", ["", "[rank0]: "], ids=["plain", "torch"])
@pytest.mark.parametrize("is_in_group", [False, True])
def test_a_traceback_loses_only_our_frames(is_in_group: bool, prefix: str) -> None:
    with pytest.raises(InputError) as raised:
        load_reference("json:missing", installed_only=True)
    error = ExceptionGroup("group", [raised.value]) if is_in_group else raised.value
    text = textwrap.indent("".join(traceback.format_exception(error)), prefix)
    log = EventLog()
    log.print("stderr", text.encode())
    printed = "".join(f"{event['text']}\n" for event in log.take())
    assert printed == without_internals(text)
    assert re.findall(r'File "(.*?)"', printed) == [__file__]
    assert 'load_reference("json:missing"' in printed
    assert "raise InputError" not in printed
    assert "simharness.InputError: " in printed
