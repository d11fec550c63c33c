"""Neither `except` nor `tolerate` hides a violation. `workloads/test_runs.py` has the same for workloads."""

import pytest

import simharness as sim
from tests.services.apps import swallowing
from tests.services.test_runs import scenario_of

CAUGHT = "found a violation, but the test went on"
ERRORS = {
    "fails_in_try": CAUGHT,
    "fails_in_another_thread": CAUGHT,
    "fails_after_waiting": CAUGHT,
    "fails_through_a_variable": CAUGHT,
    "fails_in_one_of_two_checks": CAUGHT,
    "fails_before_a_rejection": CAUGHT,
    "fails_although_tolerant": "AssertionError: assert <Fail",
    "fails_in_a_tolerant_thread": "is None",
    "fails_by_another_error": "ConnectionError",
}


def errors_of(name: str) -> list[str]:
    run = sim.simulate(scenario_of(getattr(swallowing, name)))
    return [event.event["error"] for event in run.trace.of_kind("ProgramFailed")]


@pytest.mark.parametrize("name", ERRORS)
def test_a_violation_fails_the_test(name: str) -> None:
    (error,) = errors_of(name)
    assert ERRORS[name] in error


@pytest.mark.parametrize("name", [name for name in vars(swallowing) if name.startswith("passes_")])
def test_a_test_may_expect_a_violation_or_wait_for_its_end(name: str) -> None:
    assert errors_of(name) == []
