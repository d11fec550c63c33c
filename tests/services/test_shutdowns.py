"""Neither a kill by the test nor the end of the test hides a shutdown that hangs."""

import pytest

import simharness as sim
from simharness.simulator.scenario.faults.peers import ProcessSignal
from tests.services.apps import shutdowns
from tests.services.test_runs import scenario_of, with_fault


def errors_of(scenario: sim.Scenario) -> str:
    return "\n".join(event.event["error"] for event in sim.simulate(scenario).trace.of_kind("ProgramFailed"))


@pytest.mark.slow
def test_a_kill_waits_for_a_shutdown_that_the_search_has_begun() -> None:
    assert "stop signal" in errors_of(with_fault(shutdowns.restarts_hung, ProcessSignal))
    assert errors_of(with_fault(shutdowns.restarts_slow, ProcessSignal)) == ""
    assert errors_of(with_fault(shutdowns.restarts_hung_with_grace, ProcessSignal)) == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("kills_hung", "api has not exited since the test sent SIGTERM"),
        ("leaves_hung", "api has not exited after its stop signal"),
    ],
)
def test_a_shutdown_that_the_test_has_begun_must_end(name: str, error: str) -> None:
    assert error in errors_of(scenario_of(getattr(shutdowns, name)))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["kills_slow", "leaves_slow", "kills_hung_with_grace"])
def test_a_shutdown_may_be_slow_or_have_a_grace_period(name: str) -> None:
    assert errors_of(scenario_of(getattr(shutdowns, name))) == ""
