"""One run of a service test: what `world` does, and when the run fails."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.report.program_report import program_report
from simharness.processes.shared.interactions import INTERACTION, Site
from simharness.search.coverage.goals import EFFECT
from simharness.search.coverage.vacuity import goals_of_run
from simharness.search.draws._hypothesis import draw_from
from simharness.services.faults.simpler_sites import after_requests
from simharness.services.scenarios import scenarios_of
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.peers import PeerPause, PeerResurrect, ProcessExit, ProcessSignal
from simharness.simulator.scenario.triggers import After, Triggered
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.resolved import read_resolved
from tests.services.apps import cases


def scenario_of(test) -> sim.Scenario:
    ((scenario, _),) = draw_from(scenarios_of(test.service_test, test.service_test.strategies), ())
    return scenario


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in vars(cases) if name.startswith("passes_")])
def test_a_correct_function_returns_and_ends_the_run(name: str) -> None:
    """The functions assert what `world` promises."""
    run = sim.simulate(scenario_of(getattr(cases, name)))
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []
    assert [verdict.outcome for verdict in run.verdicts] == ["Pass", "Pass"]
    assert [event.at_ns for event in run.trace.of_kind("TestReturned")] == [run.termination.at_ns]
    assert not run.trace.of_kind("WorldRequest")


FAILURES = {
    "fails_its_assert": ("test", "assert 0 == 7\na note"),
    "fails_to_return": ("test", "has not returned after 5 s"),
    "fails_by_exit": ("test", "has ended its process"),
    "fails_in_a_late_thread": ("test", "ZeroDivisionError"),
    "fails_with_a_partition_in_a_block": ("test", "cannot overlap"),
    "fails_from_a_factory": ("test", "assert 0 == 5"),
    "fails_by_result": ("test", "returns False, which nothing checks"),
    "fails_without_with": ("test", "write `with world.faults():`"),
    "fails_by_catching_an_assertion": ("test", "catch it inside the block"),
    "fails_eventually": ("test", "no success in 2 s; the last call returned 0"),
    "fails_eventually_async": ("test", "the last call returned False"),
    "fails_in_a_client": ("test", "assert 2 == 1"),
    "fails_without_restart": ("test", "api has ended"),
    "fails_to_become_ready": (
        "test",
        (
            "other peers cannot reach. Bind 0.0.0.0:80\napi listens on 127.0.0.1:80 (other peers cannot reach that)\n"
            "Its last output:\n  booting\n  listening"
        ),
    ),
    "fails_with_a_wrong_name": ("test", "no such service; choose from api"),
}


@pytest.mark.parametrize("name", FAILURES)
def test_a_failure_names_its_peer_and_its_cause(name: str) -> None:
    """An error that no outage explains fails the run."""
    run = sim.simulate(scenario_of(getattr(cases, name)))
    first = run.trace.of_kind("ProgramFailed")[0]
    assert [verdict.outcome for verdict in run.verdicts] == ["Fail", "Pass"]
    assert first.host == FAILURES[name][0]
    assert FAILURES[name][1] in first.event["error"]


def test_the_report_of_a_timeout_names_the_limit() -> None:
    run = sim.simulate(scenario_of(cases.fails_to_return))
    lines = program_report((event.host, event.event) for event in run.trace.events)
    assert any("raise `timeout_seconds` of `sim.system`" in line for line in lines)


@pytest.mark.parametrize(("test", "note"), [(cases.skips, "skips: not today"), (cases.rejects, "`assume` rejects")])
def test_the_file_of_a_function_that_gives_up_is_no_pass(test, note: str, tmp_path) -> None:
    tmp_path.joinpath("test.toml").write_text(emit(scenario_of(test)), "utf-8")
    verdict = sim.simulate(tmp_path / "test.toml").verdicts[-1]
    assert (verdict.kind, verdict.outcome) == ("test_applies", "Inconclusive")
    assert note in verdict.note


@pytest.mark.parametrize(
    ("summary", "nth", "outcome"),
    [
        ("GET /", 1, "Pass"),
        ("GET /", 2, "Inconclusive"),
        ("PUT /", 1, "Inconclusive"),
    ],
)
def test_a_fault_whose_message_is_not_sent_is_no_pass(summary: str, nth: int, outcome: str, tmp_path) -> None:
    """The file names the site by its fields, and the visits of other sites do not count."""
    after = After(event=INTERACTION, nth=nth, site=Site(service="test", type="request", other="api", summary=summary))
    pause = Triggered(after=after, mutation=PeerPause(at_ns=0, peer="api", duration_ns=1_000))
    text = emit(replace(scenario_of(cases.sends_one_request), triggered=(pause,)))
    tmp_path.joinpath("test.toml").write_text(text, "utf-8")
    run = sim.simulate(tmp_path / "test.toml")
    assert read_resolved(text).triggered == run.scenario.triggered == (pause,)
    assert [verdict.outcome for verdict in run.verdicts][-2:] == ["Pass", outcome]
    assert len(run.trace.of_kind("Mutation")) == (outcome == "Pass")


def with_fault(test, kind) -> sim.Scenario:
    """Return a scenario in which a fault hits `api` at the start of the block, and ends after two seconds."""
    steps = {1_000: kind(at_ns=0, peer="api"), 2 * sim.NS_PER_S: PeerResurrect(at_ns=0, peer="api")}
    triggered = [Triggered(after=After(event="FaultsBegan", delay_ns=ns), mutation=step) for ns, step in steps.items()]
    return replace(scenario_of(test), triggered=tuple(triggered))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("test", "kind", "has_work"),
    [(cases.outlasts_a_shutdown, ProcessSignal, False), (cases.catches_an_error_of_a_block, ProcessExit, True)],
)
def test_no_fault_outlasts_its_block(test, kind, has_work) -> None:
    """A fault has an effect only if the block has work."""
    run = sim.simulate(with_fault(test, kind))
    assert [event.event["error"] for event in run.trace.of_kind("ProgramFailed")] == []
    assert goals_of_run(run, {}, {EFFECT: False}, KINDS)[EFFECT] is has_work


def test_a_restart_by_hand_is_no_effect_of_a_block() -> None:
    run = sim.simulate(scenario_of(cases.restarts_by_hand))
    assert run.trace.of_kind("TestReturned")
    assert not goals_of_run(run, {}, {EFFECT: False}, KINDS)[EFFECT]


def test_shrinking_tries_a_fault_at_the_request_in_place_of_its_reply() -> None:
    """It still hits the server, which no longer records the event."""

    def pause(peer: str, **site: str) -> tuple[Triggered]:
        after = After(event=INTERACTION, nth=2, site=Site(**site, summary="GET /"))
        return (Triggered(after=after, mutation=PeerPause(at_ns=0, peer=peer, duration_ns=1)),)

    at_reply = pause("@recorder", service="api", type="reply", other="test")
    (moved,) = after_requests(replace(scenario_of(cases.sends_one_request), triggered=at_reply))
    assert moved.triggered == pause("api", service="test", type="request", other="api")
    assert not list(after_requests(moved))


def test_a_timeout_shows_where_each_peer_waits() -> None:
    run = sim.simulate(scenario_of(cases.fails_to_return))
    places = {event.host: event.event["places"][0] for event in run.trace.of_kind("ProgramWaiting")}
    assert "time.sleep(6)" in places["test"]
    assert "serve_forever" in places["api"]


def test_the_file_has_the_arguments_and_repeats_the_run(tmp_path) -> None:
    scenario = scenario_of(cases.passes_with_a_dataclass)
    tmp_path.joinpath("test.toml").write_text(emit(scenario, brief=True), "utf-8")
    assert "Order(items=frozenset({'a', 'b', 'c'}), at=date(2020, 1, 2))" in emit(scenario)
    assert sim.simulate(tmp_path / "test.toml").digest == sim.simulate(scenario).digest
