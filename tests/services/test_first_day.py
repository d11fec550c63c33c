"""What the reports say about the first mistakes and the first failure of a new user."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.shared.interactions import INTERACTION, Site
from simharness.pytest_plugin.progress import _describe_size
from simharness.report.html.run_page import RunPage, history_of
from simharness.report.story.run_report import record_run
from simharness.report.story.run_story import Story
from simharness.search.judge_run import judge_first_run, run_example
from simharness.services.guest.readiness import why_closed
from simharness.simulator.plugins.registry import KINDS
from tests.processes.executable.support import needs
from tests.services.apps import first_day
from tests.services.test_runs import scenario_of

LOOPBACK = "it listens on 127.0.0.1:80, which other peers cannot reach. Bind 0.0.0.0:80"
LOCALHOST = "Connect to `api:80`, or pass `ports=[80]` to that service"


def report_of(test) -> str:
    run, _ = record_run(scenario_of(test), KINDS, replay="")
    return "\n".join(run.first_failure.report)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("test", "advice"),
    [
        (first_day.wrong_port, "it listens on 0.0.0.0:80, not on port 8080"),
        (first_day.loopback, LOOPBACK),
        (first_day.localhost, LOCALHOST),
    ],
)
def test_a_refused_connection_says_where_the_service_listens(test, advice: str) -> None:
    assert advice in report_of(test)


@pytest.mark.slow
@needs()
def test_executables_get_the_same_advice() -> None:
    assert LOOPBACK in report_of(first_day.loopback_of_an_executable)
    assert LOCALHOST in report_of(first_day.localhost_of_an_executable)


@pytest.mark.slow
def test_a_port_that_no_service_uses_gets_no_advice() -> None:
    assert "Connect to" not in report_of(first_day.localhost_at_an_unused_port)


def test_an_open_port_is_not_blamed() -> None:
    assert why_closed(80, [("127.0.0.1", 80), ("10.0.0.1", 80)]) is None
    assert why_closed(80, [("::", 80)]) is None
    assert "[::1]:80, which other peers cannot reach" in why_closed(80, [("::1", 80)])


def test_the_resets_of_a_closed_port_share_a_row() -> None:
    run, _ = record_run(scenario_of(first_day.wrong_port), KINDS, replay="")
    (row,) = [row for row in history_of(run, KINDS).rows if "resets the connection" in row.text]
    resets = [message for message in run.messages if message.reading.is_reset]
    assert (row.where, f"({len(resets)} times, until" in row.text) == ("api:8080 to test", True)


@pytest.mark.slow
def test_the_page_counts_names_and_shows_an_injected_reset() -> None:
    site = Site(service="test", type="request", other="api", summary="GET /add")
    reset = sim.fault.Triggered(
        after=sim.fault.After(event=INTERACTION, site=site, delay_ns=1_000),
        mutation=sim.fault.ConnectionReset(peer="test", other="api"),
    )
    run, _ = record_run(replace(scenario_of(first_day.adds_twice), triggered=(reset,)), KINDS, replay="")
    page = RunPage(run, KINDS).html()
    assert ", 1 fault, " in page
    assert "connection_reset hits api:80" in page.partition("What broke")[2].partition("</section>")[0]
    assert "the injected reset loses the reply" in page
    assert "test resets the connection" not in page

    timeline = Story(run).timeline
    opening = timeline.around(None, None)
    assert (opening.faults, timeline.fault_to_failure()) == (timeline.faults, None)
    assert opening.end_ns < sim.NS_PER_S


def test_the_size_of_a_failure_includes_its_faults_by_hand() -> None:
    result = judge_first_run(run_example(scenario_of(first_day.kills_by_hand), KINDS), KINDS)
    assert _describe_size(result.failure) == "2 peers, 1 fault"
