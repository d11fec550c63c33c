"""The state readers of a consistency check, against real servers."""

import pytest

import simharness as sim
from tests.processes.executable.support import needs
from tests.services.apps import server_state
from tests.services.test_runs import scenario_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "test",
    [
        pytest.param(server_state.postgres, marks=needs("postgres")),
        pytest.param(server_state.mariadb, marks=[needs("mariadbd"), pytest.mark.nightly]),
    ],
)
def test_a_reader_returns_exactly_the_committed_changes(test) -> None:
    run = sim.simulate(scenario_of(test))
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []
    assert run.trace.of_kind("TestReturned")
