"""The presets of service tests start the installed servers."""

import pytest

import simharness as sim
from tests.processes.executable.support import needs
from tests.services.apps import presets
from tests.services.test_runs import scenario_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "test",
    [
        pytest.param(presets.postgres_and_redis, marks=needs("postgres", "redis-server", packages=("psycopg",))),
        pytest.param(presets.quiet_with_password, marks=needs("postgres", "redis-server")),
        pytest.param(presets.etcd, marks=needs("etcd")),
    ],
)
def test_a_preset_is_set_up_and_survives_a_crash(test) -> None:
    run = sim.simulate(scenario_of(test))
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []
    assert run.trace.of_kind("TestReturned")


@needs("redis-server")
def test_a_setup_that_fails_beside_its_server_shows_its_output() -> None:
    with pytest.raises(sim.extension.OutsideError, match=r"(?s)status 1.*no luck"):
        sim.simulate(scenario_of(presets.failing_setup))
