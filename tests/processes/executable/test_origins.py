"""Each statement has its line in the application, and its request or job. Recording them does not change the run."""

import re

import pytest

import simharness as sim
from simharness.processes.executable.kind import ExecutableHost
from simharness.processes.protocols.packet_reading import Request, requests_of
from simharness.processes.shared.statement_origins import StatementOrigin
from simharness.simulator.engine.call_trace import CallTrace, read_messages
from simharness.simulator.run import simulate
from tests.processes.executable.support import needs
from tests.services.apps import origins
from tests.services.test_runs import scenario_of
from tests.services.test_sqlite import statements_in

pytestmark = pytest.mark.slow
PACKAGES = ("asgiref", "asyncpg", "gunicorn", "psycopg", "psycopg2", "sqlalchemy", "uvicorn", "uvloop")
WITH_DRIVERS = [pytest.mark.nightly, needs("postgres", packages=PACKAGES)]
ASYNC_HANDLERS = ["with_anyio", "with_asgiref", "with_asyncpg", "with_sqlalchemy"]


def run_of(name: str) -> tuple[sim.Run, list[Request]]:
    scenario = scenario_of(getattr(origins, name))
    calls = CallTrace()
    run = simulate(scenario, call_trace=calls)
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []
    return run, requests_of(read_messages(calls.messages, scenario))


def origins_by_sender(run: sim.Run, requests: list[Request]) -> dict[str, StatementOrigin | None]:
    """Return the origin of each statement, by the function that the statement names."""
    statements = [*statements_in(run), *requests]
    return {match[1]: each.origin for each in statements if (match := re.search(r"'(with_\w+)'", each.text))}


def without_origins(run: sim.Run) -> list[object]:
    return [(event.at_ns, event.host, {**event.event, "origin": None}) for event in run.events]


@pytest.mark.parametrize(
    ("name", "handlers"),
    [
        ("standard_library", ["with_http", "with_pool", "with_sqlite"]),
        pytest.param("threads", ["with_psycopg", "with_psycopg2"], marks=WITH_DRIVERS),
        pytest.param("tasks", ASYNC_HANDLERS, marks=WITH_DRIVERS),
        pytest.param("tasks_on_uvloop", ASYNC_HANDLERS, marks=WITH_DRIVERS),
    ],
)
def test_a_statement_has_its_line_and_its_request(name: str, handlers: list[str], monkeypatch) -> None:
    run, requests = run_of(name)
    ports = {request.text.split()[1]: request.client_port for request in requests if request.client == "test"}
    found = origins_by_sender(run, requests)
    assert sorted(found) == handlers
    for handler, origin in found.items():
        assert origin is not None, handler
        assert origin.client_port == ports[f"/{handler}"], handler
        assert {line.file for line in origin.stack} == {"tests/services/apps/origins.py"}
        assert origin.stack[-1].function == handler
        assert f"'{handler}'" in origin.stack[-1].source

    monkeypatch.setattr(ExecutableHost, "records_origins", property(lambda _: False, lambda *_: None), raising=False)
    plain_run, plain_requests = run_of(name)
    assert set(origins_by_sender(plain_run, plain_requests).values()) == {None}
    assert without_origins(plain_run) == without_origins(run)
    assert plain_requests == [request._replace(origin=None) for request in requests]


@pytest.mark.nightly
@needs("redis-server", packages=("celery", "rq"))
def test_a_statement_of_a_worker_has_its_job() -> None:
    _, requests = run_of("jobs")
    found = {request.client: request.origin for request in requests if "'job'" in request.text}
    assert {worker: (origin.job, origin.stack[-1].function) for worker, origin in found.items() if origin} == {
        "rq": (f"{origins.MODULE}.job", "job"),
        "celery": ("send_mail", "job"),
    }
