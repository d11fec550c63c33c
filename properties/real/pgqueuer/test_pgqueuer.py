import asyncio
import time
from itertools import groupby

import asyncpg
import pytest
from pgqueuer import Queries
from pgqueuer.db import AsyncpgDriver

import simharness as sim


def deploy(factory, options="", replicas=1, prepare=None):
    command = f"pgq run app:{factory} --shutdown-on-listener-failure {options}"
    # asyncpg raises this if the server has announced its shutdown but has not closed the connection yet.
    errors = ["asyncpg.exceptions._base.InternalClientError"]
    return sim.system(
        db=sim.postgres(setup="pgq install"),
        worker=sim.service(
            command, ready="connected", after="db", restart="always", replicas=replicas, outage_errors=errors
        ),
        env={"PGHOST": "db", "PGDATABASE": "postgres"},
        prepare=prepare,
    )


def enqueue(entrypoints):
    async def send():
        connection = await asyncpg.connect(timeout=5)
        try:
            count = len(entrypoints)
            return await Queries(AsyncpgDriver(connection)).enqueue(entrypoints, [None] * count, [0] * count)
        finally:
            connection.terminate()

    return asyncio.run(send())


def wait_until_done(world, jobs):
    def are_done():
        done = [event["job"] for event in world.events("Done")]
        assert set(jobs) <= set(done), "a job is lost"
        return True

    world.eventually(are_done, seconds=25)


async def count_other_connections():
    connection = await asyncpg.connect(timeout=5)
    try:
        return await connection.fetchval("select count(*) - 1 from pg_stat_activity where client_addr is not null")
    finally:
        connection.terminate()


SHORT_TIMEOUTS = "--heartbeat-timeout 6 --dequeue-timeout 2"


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="the worker never reconnects"), strict=False, reason="worker_hangs"
)
@sim.test(deploy("with_connection", SHORT_TIMEOUTS))
def test_no_job_is_lost(world):
    """A job that asks for a retry stays in the queue, and the job of a dead worker runs again.

    https://janbjorge.github.io/pgqueuer/guides/reliability/
    """
    with world.faults():
        jobs = world.retry(enqueue, ["call_api", "render_video"])
    try:
        wait_until_done(world, jobs)
    except AssertionError:
        assert asyncio.run(count_other_connections()), "the worker never reconnects"
        raise


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="a job is lost"), strict=False, reason="running_job_canceled"
)
@sim.test(deploy("with_pool", SHORT_TIMEOUTS))
def test_no_job_is_lost_with_a_pool(world):
    """No job is lost with the driver for high throughput, which survives a lost connection.

    No job asks for a retry here: the documentation says that a job fails if that write fails.

    https://janbjorge.github.io/pgqueuer/guides/performance-tuning/#connection-pooling
    """
    with world.faults():
        jobs = world.retry(enqueue, ["render_video"])
    wait_until_done(world, jobs)


@sim.test(deploy("with_connection", SHORT_TIMEOUTS, replicas=2))
def test_the_concurrency_limit_holds(world):
    """With `concurrency_limit=1`, only one job runs at a time across all workers.

    https://janbjorge.github.io/pgqueuer/guides/concurrency-control/
    """
    # A worker that is paused or cut off cannot be told from a dead one, so the limit cannot hold then.
    with world.faults(sim.fault.ProcessSignal, sim.fault.ProcessExit, sim.fault.ConnectionReset):
        jobs = world.retry(enqueue, ["update_account"] * 3)
    wait_until_done(world, jobs)
    runs = [run for run, _ in groupby(event["run"] for event in world.events("Step"))]
    assert len(runs) == len(set(runs)), "two jobs run at once"


def wait_for_period(world):
    time.sleep(20 - time.time() % 20)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="a run is skipped"), strict=False, reason="schedule_skips_run"
)
@sim.test(deploy("with_schedule", prepare=wait_for_period))
def test_a_due_schedule_runs(world):
    """The scheduler runs each task whose cron expression is due. Here all faults have ended before it is due.

    https://janbjorge.github.io/pgqueuer/guides/scheduling/
    """
    with world.faults():
        time.sleep(1)
    period = int(time.time() // 20) + 1
    time.sleep(period * 20 + 10 - time.time())
    assert period in [event["period"] for event in world.events("Sent")], "a run is skipped"
