"""What the result of a service test adds to the summary and the search page."""

import pytest

import simharness as sim
from simharness.processes.shared.service_events import FAULTS_BEGAN, FAULTS_ENDED, TEST_PEER
from simharness.search.coverage.counters import IGNORED, RunCoverage
from simharness.search.result import SearchResult
from simharness.services.coverage import add_coverage
from simharness.services.faults.fault_list import FaultList
from simharness.services.pytest_plugin.summary import summarise_existing_tests
from simharness.services.search_page import draw_search
from simharness.simulator.engine.records import EventRecord
from tests.stateful.running import explore, record
from tests.stateful.toy import StreamKind


def page_of(result: SearchResult) -> str:
    return draw_search(record(result), result, FaultList(), str)


def test_the_page_says_first_why_a_search_is_inconclusive() -> None:
    class Vacuous(sim.SimulationMachine):
        scenarios, max_duration_ms, max_examples = sim.meshes(kind=StreamKind(), peers=2), 10, 1

    result, _ = explore(Vacuous)
    top = page_of(result).partition("</h1>")[2].partition("<section>")[0]
    assert top.index("<strong>Inconclusive") < top.index("there is no assertion")


@pytest.mark.slow
def test_the_page_says_what_a_search_has_hit() -> None:
    class Restarts(sim.SimulationMachine):
        scenarios, max_examples, max_duration_ms = sim.meshes("echo", peers=2), 5, 500
        assertions = (sim.EventCount(event_kind="EchoReceived", min=0, max=1000),)
        faults = sim.faults(sim.fault.Restart, peers=["a"])

    result, _ = explore(Restarts)
    total = result.counters["restart"]
    assert f"<td>restart</td><td>{total}</td><td>{total}</td>" in page_of(result)


def test_the_coverage_has_the_period_of_each_block() -> None:
    began, ended = {"kind": FAULTS_BEGAN, "peers": ["a"], "is_alone": False}, {"kind": FAULTS_ENDED}
    events = [
        EventRecord(virtual_time_ns=at_ns, sequence=0, host_id=TEST_PEER, kind_tag="program", event=event)
        for at_ns, event in {10: began, 20: ended, 30: began, 40: ended}.items()
    ]
    coverage = RunCoverage()
    add_coverage(events, coverage)
    assert coverage.blocks == [range(10, 20), range(30, 40)]


def test_existing_tests_add_up_what_limits_their_pass() -> None:
    result = SearchResult()
    result.is_finished, result.counters[f"{IGNORED}KeyError"] = True, 1
    passed = record(result)
    passed.existing_test, passed.not_tried = True, ["startup races"]
    lines = list(summarise_existing_tests([passed] * 2))
    assert lines[1:] == ["ignored 2 x KeyError", "Not tried: startup races."]
