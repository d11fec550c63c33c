"""Stalls and pauses hit the test function and the code that it calls."""

from itertools import islice

import pytest

import simharness as sim
from simharness.processes.faults.delays import Stall
from simharness.search import session_options
from simharness.search.options import Options
from simharness.simulator.scenario.faults.peers import PeerPause
from tests.services.apps import library
from tests.services.random_runs import random_runs
from tests.services.test_false_alarms import errors_of, require_tracer

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _session_without_files():
    with session_options.using(Options()):
        yield


def runs_of(test, count: int):
    return islice(random_runs(test), count)


def stalled_lines(run) -> list[str]:
    return [item.event["line"] for item in run.trace.of_kind("ProgramStalled") if item.host == "test"]


@pytest.mark.parametrize("name", ["loses_an_update", "loses_an_update_traced"])
def test_a_function_without_a_system_has_a_race(name: str) -> None:
    """Stalls reach the code that `world` calls, and not the simulator or pytest. The file repeats the run."""
    if name.endswith("traced"):
        require_tracer()
    run = next(run for run in runs_of(getattr(library, name), 20) if run.trace.of_kind("ProgramFailed"))
    assert "== 15" in run.trace.of_kind("ProgramFailed")[0].event["error"]
    assert {line.partition(" ")[0] for line in stalled_lines(run)} == {"library.py"}
    assert stalled_lines(sim.simulate(run.scenario)) == stalled_lines(run)


def test_faults_delay_a_function_by_a_limited_time() -> None:
    """It is async, draws an argument, and takes no world."""
    runs = list(runs_of(library.is_late_by_at_most_four_seconds, 16))
    assert not [run for run in runs if run.trace.of_kind("ProgramFailed")]
    assert {type(fault) for run in runs for fault in run.scenario.mutations} == {Stall, PeerPause}


def test_a_client_stalls_briefly_and_only_in_its_block() -> None:
    runs = list(runs_of(library.races_as_a_client, 8))
    assert not [run for run in runs if run.trace.of_kind("ProgramFailed")]
    lines = [line for run in runs for line in stalled_lines(run)]
    assert [line for line in lines if " in add:" in line]
    assert not [line for line in lines if "outside" in line]


def test_a_block_without_services_is_refused() -> None:
    (error,) = errors_of(library.has_a_block)
    assert "remove the block" in error
