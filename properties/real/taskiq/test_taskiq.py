import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from app import broker, other_work, source, work
from hypothesis import strategies as st

import simharness as sim

redis = sim.redis("appendonly yes", "appendfsync always")
worker = sim.service(
    "taskiq worker app:broker --workers 1",
    ready="Listening started",
    after="redis",
    # Our task asks for a retry with the first. The second is a failed acknowledgement; see the README.
    tolerate=["TimeoutError at app.py:24", "ConnectionError at asyncio/connection.py:1690"],
)
scheduler = sim.service("taskiq scheduler app:scheduler --update-interval 2", ready="Startup completed", after="redis")


def done(world):
    return [line.split()[1] for line in world.logs("worker") if line.startswith("done ")]


async def keep_busy(seconds):
    """Send other tasks, because a worker looks for abandoned messages only after it has received a new one."""
    for _ in range(seconds // 2):
        await other_work.kiq()
        await asyncio.sleep(2)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^(a result is lost|a task waits)"),
    strict=False,
    reason="findings/result_lost, findings/idle_worker_never_claims",
)
@sim.test(sim.system(redis=redis, worker=worker), count=st.integers(1, 3))
async def test_each_task_runs_and_has_a_result(world, count):
    """The stream broker is durable: a task is not lost if its worker is killed.

    https://github.com/taskiq-python/taskiq-redis#stream
    By default, a task is acknowledged when its result is saved.
    https://taskiq-python.github.io/guide/cli.html#acknowledgements
    """
    names = [f"task-{number}" for number in range(count)]
    async with world.faults():
        tasks = [await world.retry(send, name) for name in names]

    await asyncio.sleep(15)  # five times idle_timeout
    done_while_idle = done(world)
    await world.retry(keep_busy, 10)
    assert sim.total_queue(names, done(world)), "a task is lost"
    saved = [
        name
        for name, task in zip(names, tasks)
        if await world.retry(broker.result_backend.is_result_ready, task.task_id)
    ]
    assert sim.total_set(names, saved), "a result is lost"
    assert sim.total_queue(names, done_while_idle), "a task waits for the next message"


async def send(name):
    return await work.kiq(name)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^(a scheduled task never runs)"),
    strict=False,
    reason="findings/schedule_not_sent_again",
)
@sim.test(sim.system(redis=redis, worker=worker, scheduler=scheduler), failures=st.integers(0, 1))
async def test_a_scheduled_task_runs(world, failures):
    """The scheduler sends a task at its time, and so it sends the delayed retries of a task that has failed.

    https://taskiq-python.github.io/guide/scheduling-tasks.html#dynamic-scheduling
    https://taskiq-python.github.io/available-components/middlewares.html#smart-retry-middleware
    """
    await work.schedule_by_time(source, datetime.now(UTC) + timedelta(seconds=1), "once", failures)
    async with world.faults():
        await asyncio.sleep(6)

    await world.retry(keep_busy, 20)
    assert sim.total_queue(["once"], done(world)), "a scheduled task never runs"


async def schedule_hourly(world):
    await work.schedule_by_interval(source, timedelta(hours=1), "hourly")
    await asyncio.sleep(5)
    assert done(world) == ["hourly"]


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^(an hourly task runs again)"),
    strict=False,
    reason="findings/interval_forgotten",
)
@sim.test(sim.system(redis=redis, worker=worker, scheduler=scheduler, prepare=schedule_hourly))
async def test_an_hourly_task_waits_for_an_hour(world):
    """A task with an interval is sent once in each interval. The scheduler keeps that in memory, so it is not killed.

    https://taskiq-python.github.io/guide/scheduling-tasks.html#dynamic-scheduling
    """
    # A scheduler that restarts may send the task again.
    async with world.faults(sim.fault.ConnectionReset, sim.fault.ConnectionDrop, sim.fault.Partition, sim.fault.LatencySpike):  # fmt: skip  # saved findings name the lines below
        await asyncio.sleep(2)

    await asyncio.sleep(8)
    assert sim.total_queue(["hourly"], done(world), exactly_once=True), "an hourly task runs again"
