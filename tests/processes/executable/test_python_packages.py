"""Packages with C sockets or child processes run as they are deployed, with one digest."""

from typing import Any

import pytest

from properties.real.libraries.postgresql import postgres
from tests.processes.executable.support import needs, python, run
from tests.processes.running import Ran

pytestmark = pytest.mark.slow
APPS = "tests.processes.apps.deployed"
REDIS = {"command": ["redis-server", "--protected-mode", "no"]}


def run_twice(seconds: int = 5, **peers: dict[str, Any]) -> Ran:
    ran = run(peers, seconds=seconds)
    assert run(peers, seconds=seconds).events == ran.events
    return ran


def signatures(ran: Ran) -> list[str]:
    return [event["signature"] for _, _, event in ran.events if event["kind"] == "ProgramFailed"]


@pytest.mark.parametrize(
    ("module", "lines"),
    [
        pytest.param("grpc_echo", ["SHORT", "DEADLINE_EXCEEDED"], marks=needs(packages=("grpc",))),
        pytest.param("zmq_echo", ["True"], marks=needs(packages=("zmq",))),
        pytest.param("uvloop_echo", ["HELLO"], marks=needs(packages=("uvloop",))),
    ],
)
def test_a_client_with_c_sockets_reaches_its_server(module: str, lines: list[str]) -> None:
    ran = run_twice(server=python("-m", f"{APPS}.{module}"), client=python("-m", f"{APPS}.{module}"))
    printed = [event["text"] for event in ran.of("client", "ProgramPrinted") if event["stream"] == "stdout"]
    assert (printed, signatures(ran)) == (lines, [])
    assert ran.of("client", "ProgramEnded") == [{"kind": "ProgramEnded", "status": 0}]


@needs("postgres", "initdb", packages=("psycopg",))
def test_psycopg_queries_postgresql() -> None:
    ran = run_twice(db=postgres(), a=python("-m", f"{APPS}.psycopg_query"))
    assert (ran.printed(), signatures(ran)) == (["(42, True)", "cancelled"], [])


@needs(packages=("psutil",))
def test_children_run_and_psutil_sees_them() -> None:
    """The workers of a pool sleep at the same time and draw different numbers, after fork and after spawn."""
    ran = run_twice(a=python("-m", f"{APPS}.children"))
    expected = ["fork 2 1", "spawn 2 1", "42", "sleep ['sleep', '100'] True 1", "8 True 0.0", "-15"]
    assert (ran.printed(), signatures(ran)) == (expected, [])


@needs("gunicorn")
def test_gunicorn_replaces_a_worker_and_reports_its_errors() -> None:
    server = {"command": ["gunicorn", "--workers", "2", "--bind", "0.0.0.0:8000", f"{APPS}.web:wsgi"]}
    ran = run_twice(server=server, client={"entry": f"{APPS}.web:client"})
    assert ran.printed("client") == ["200", "500", "closed", "200"]
    assert signatures(ran) == ["LookupError at web.py:11", "exit signal 9"]
    assert sum("Booting worker" in event["text"] for event in ran.of("server", "ProgramLogged")) == 3


@needs("uvicorn")
def test_uvicorn_replaces_a_worker_and_reports_its_errors() -> None:
    """Its workers start by `exec`."""
    options = ["--workers", "2", "--host=0.0.0.0", "--lifespan", "off"]
    ran = run_twice(
        server={"command": ["uvicorn", *options, f"{APPS}.web:asgi"]}, client={"entry": f"{APPS}.web:client"}
    )
    assert ran.printed("client") == ["200", "500", "closed", "200"]
    assert signatures(ran) == ["LookupError at web.py:11", "exit signal 9"]
    assert sum("Started server process" in event["text"] for event in ran.of("server", "ProgramLogged")) == 3


@needs("redis-server", "celery")
def test_a_forked_worker_of_celery_runs_tasks() -> None:
    worker = {"command": ["celery", "-A", f"{APPS}.celery_jobs", "worker", "--concurrency", "2"]}
    ran = run_twice(db=REDIS, worker=worker, client=python("-m", f"{APPS}.celery_jobs"))
    assert ran.printed("client") == ["int True", "ZeroDivisionError False"]
    assert signatures(ran) == ["ZeroDivisionError at celery_jobs.py:12"]


@needs("redis-server", "rq")
def test_a_forked_worker_of_rq_runs_jobs() -> None:
    ran = run_twice(
        db=REDIS, worker={"command": ["rq", "worker", "--url", "redis://db"]}, client=python("-m", f"{APPS}.rq_jobs")
    )
    assert ran.printed("client") == ["finished 3", "failed None"]
    assert signatures(ran) == ["ZeroDivisionError at rq_jobs.py:10"]
