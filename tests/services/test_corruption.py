"""After a corruption of its files, a service may stop, but the test can still catch wrong data."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.shared.program_events import Excuse
from simharness.report.html.run_page import history_of
from simharness.report.story.failure_history import fault_lines
from simharness.report.story.run_report import record_run
from simharness.services.shared.world_requests import DEFAULT_FAULTS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.triggers import After, Triggered
from tests.services.apps import balances
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of

pytestmark = pytest.mark.slow


def run_with_corruption(test):
    fault = Triggered(after=After(event="FaultsBegan"), mutation=DiskCorruption(at_ns=0, peer="bank", duration_ns=1))
    return sim.simulate(replace(scenario_of(test), triggered=(fault,)))


@pytest.mark.parametrize("test", [balances.exits, balances.raises], ids=["exits", "raises"])
def test_a_service_may_refuse_to_start(test) -> None:
    run = run_with_corruption(test)
    assert {verdict.outcome for verdict in run.verdicts} == {"Pass"}
    assert {event.event["excuse"] for event in run.trace.of_kind("ProgramErrorTolerated")} == {Excuse.CORRUPTION}


@pytest.mark.parametrize(
    ("test", "signature"),
    [(balances.crashes, "IndexError"), (balances.aborts, "exit signal 6"), (balances.exits_late, "exit status 1")],
    ids=["crashes", "aborts", "exits_late"],
)
def test_a_crash_or_a_later_exit_is_no_refusal(test, signature) -> None:
    (failure,) = run_with_corruption(test).trace.of_kind("ProgramFailed")
    assert failure.event["signature"].startswith(signature)


def test_a_search_finds_wrong_data_and_names_the_file() -> None:
    _, failure = search_of(balances.ignores)
    view, _ = record_run(failure.scenario, KINDS, "")
    assert "balance' " in "".join(fault_lines(history_of(view, KINDS)))


def test_corruption_is_no_default() -> None:
    assert DiskCorruption.kind not in (*DEFAULT_FAULTS, *sim.faults().kinds)
