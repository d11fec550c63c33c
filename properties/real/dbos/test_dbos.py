import json
import time
from datetime import datetime
from itertools import pairwise
from urllib.request import urlopen

import psycopg
import pytest

import simharness as sim

URL = "postgresql://postgres:x@db/postgres"
TABLES = "create table ledger (entry text); create table stock as select 0 as items"

system = sim.system(
    db=sim.postgres(setup=[f"psql {URL} -c '{TABLES}'", f"dbos migrate -s {URL}"]),
    app=sim.service("python app.py", ready=8000, after="db"),
    env={"DATABASE_URL": URL},
    test={"faults": False},
)


def known(message, error=AssertionError):
    return pytest.mark.xfail(raises=pytest.RaisesExc(error, match=message), strict=False, reason="findings/")


def post(path):
    urlopen(f"http://app:8000/{path}", data=b"", timeout=5).close()


def column(sql):
    with psycopg.connect(URL, connect_timeout=5) as db:
        return [row[0] for row in db.execute(sql)]


def stall_standby(seconds):
    """Let commits wait for a synchronous standby that does not answer."""
    with psycopg.connect(URL, autocommit=True) as db:
        for names, wait in ("standby", seconds), ("", 0):
            db.execute(f"alter system set synchronous_standby_names = '{names}'")
            db.execute("select pg_reload_conf()")
            time.sleep(wait)


def result_of(world, name):
    def finished():
        result = json.load(urlopen(f"http://app:8000/{name}", timeout=5))
        if result["status"] in ("PENDING", "ENQUEUED"):
            time.sleep(2)
        assert result["status"] not in ("PENDING", "ENQUEUED"), "a workflow never completes"
        return True

    # DBOS looks for a message with a lost notification after 60 s.
    world.eventually(finished, seconds=75)
    return json.load(urlopen(f"http://app:8000/{name}", timeout=5))


@known("the workflow fails: OperationalError")
@sim.test(system)
def test_transactions_commit_once(world):
    """Workflows complete and transactions commit exactly once, also if the application or the database crashes.

    https://docs.dbos.dev/python/tutorials/workflow-tutorial#workflow-guarantees
    """
    with world.faults(linger_seconds=0.5):
        world.retry(post, "order/1")

    result = result_of(world, "1")
    assert result["status"] == "SUCCESS", f"the workflow fails: {result['error']}"
    assert column("select entry from ledger") == ["charge", "refund"], "a transaction is lost or repeated"


@known("recv times out early")
@sim.test(system)
def test_messages_and_streams_arrive_once(world):
    """Messages and stream writes of a workflow arrive exactly once. `recv` returns None only after its timeout.

    https://docs.dbos.dev/python/tutorials/workflow-communication
    """
    with world.faults():
        world.retry(post, "produce/1")

    result = result_of(world, "1")
    assert result["status"] == "SUCCESS", f"the workflow fails: {result['error']}"
    assert None not in result["output"], "recv times out early"
    assert result["output"] == result["stream"] == ["a", "b", "c"], "a message is lost or repeated"


@known("the queue exceeds its concurrency")
@sim.test(system)
def test_a_queue_runs_each_workflow_and_one_at_a_time(world):
    """An enqueued workflow runs eventually. With a concurrency of 1, only one runs at a time.

    https://docs.dbos.dev/python/reference/queues#enqueue
    https://docs.dbos.dev/python/tutorials/queue-tutorial#in-order-processing
    """
    with world.faults():
        for name in "12":
            world.retry(post, f"enqueue/{name}")

    for name in "12":
        result = result_of(world, name)
        assert result["status"] == "SUCCESS", f"the workflow fails: {result['error']}"
    assert not any("overlap" in line for line in world.logs("app")), "the queue exceeds its concurrency"


@known("a missed tick never runs")
@sim.test(system)
def test_missed_ticks_are_backfilled(world):
    """With `automatic_backfill`, a starting application runs the ticks that it has missed.

    https://docs.dbos.dev/python/tutorials/scheduled-workflows
    """

    def ticks():
        ids = column("select workflow_uuid from dbos.workflow_status order by 1")
        return [datetime.fromisoformat(name.removeprefix("sched-report-")).timestamp() for name in ids]

    post("schedule/report")
    while not ticks():
        time.sleep(2)
    world.kill("app")
    time.sleep(60)
    with world.faults(services="db", linger_seconds=0.5):  # the test itself kills and starts the application
        world.start("app")

    time.sleep(10)
    assert {later - earlier for earlier, later in pairwise(ticks())} == {5}, "a missed tick never runs"


@known("a workflow never completes|DBOSStepNondeterminismError|was recorded twice", Exception)
@pytest.mark.parametrize("action, delay", [("enqueue", 0), ("produce", 0.7)])
@sim.test(system)
def test_workflows_resume_after_slow_commits(world, action, delay):
    """Workflows pause while the database is unavailable, and resume afterwards.

    https://docs.dbos.dev/production/checklist
    """
    post(f"{action}/1")
    time.sleep(delay)
    with world.faults(services="app", linger_seconds=0):  # the test needs the database to end the stall
        stall_standby(seconds=4)

    result = result_of(world, "1")
    assert result["status"] == "SUCCESS", f"the workflow fails: {result['error']}"
