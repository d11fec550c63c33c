import asyncio
import time

import pytest
from saq import Queue
from saq.job import TERMINAL_STATUSES

import simharness as sim

URL = "redis://redis"
system = sim.system(
    redis=sim.redis("hz 1"),  # it would lose its data in a crash, so faults hit only the worker
    worker=sim.service(
        "saq -v app.settings",
        ready="Worker starting",
        after="redis",
        env={"QUEUE_URL": URL},
        restart="always",
        tolerate=["JobError"],
    ),
    prepare=lambda world: time.sleep(1),
)


def known_bug(message, *findings):
    raises = pytest.RaisesExc(AssertionError, match=f"^{message}")
    return pytest.mark.xfail(raises=raises, strict=False, reason=", ".join(f"findings/{name}" for name in findings))


async def wait_for_end(queue, key):
    """Return the status of the job once it is final, or after 30 s. A sweep needs at most 15 s."""
    for _ in range(10):
        await asyncio.sleep(3)
        if (job := await queue.job(key)).status in TERMINAL_STATUSES:
            break
    return job.status.value


def count(world, kind):
    return len(world.events(kind))


@known_bug("a (swept job is never retried|finished job is active again)", "swept_job_lost", "late_update")
@sim.test(system)
async def test_the_job_of_a_dead_worker_is_retried(world):
    """The sweeper handles stuck jobs, and a job has `retries` attempts.

    https://saq-py.readthedocs.io/en/latest/comparison.html
    """
    queue = Queue.from_url(URL)
    await queue.enqueue("work", key="a", seconds=2, timeout=3, retries=5)
    await asyncio.sleep(1)
    world.restart("worker")
    async with world.faults(services=["worker"]):
        await asyncio.sleep(12)
    status = await wait_for_end(queue, "a")
    assert status != "aborting", "a swept job is never retried"
    assert status != "active" or await queue.count("active"), "a finished job is active again"
    assert status == "complete", "a job does not complete"


@known_bug(
    "a (scheduled job runs twice|swept job is never retried|healthy job is aborted)",
    "scheduled_job_runs_twice",
    "swept_job_lost",
    "healthy_job_swept",
)
@sim.test(system)
async def test_a_scheduled_job_runs_once_after_a_redeployment(world):
    """A job that a redeployment cancels is queued again. A job is retried only if it fails, and its key is unique.

    https://saq-py.readthedocs.io/en/latest/comparison.html,
    https://saq-py.readthedocs.io/en/latest/task.html#controlling-job-execution
    """
    queue = Queue.from_url(URL)
    # After a kill or an outage, a job that has ended may run again.
    async with world.faults(sim.fault.ProcessSignal, services=["worker"]):
        await queue.enqueue("work", key="a", seconds=3, timeout=4, retries=9, scheduled=int(time.time()) + 1)
        await asyncio.sleep(3)
    status = await wait_for_end(queue, "a")
    await asyncio.sleep(5)
    assert count(world, "Ended") <= 1, "a scheduled job runs twice"
    assert status != "aborting", "a swept job is never retried"
    assert status != "aborted", "a healthy job is aborted"
    assert status == "complete", "a job does not complete"


@known_bug(
    "a (complete job fails afterwards|swept job is never retried|job has too many attempts|finished job is active again)",
    "late_update",
    "complete_job_fails",
    "swept_job_lost",
    "healthy_job_swept",
)
@sim.test(system)
async def test_a_complete_job_stays_complete(world):
    """A job has at most `retries` attempts, and is retried only if it fails.

    https://saq-py.readthedocs.io/en/latest/task.html#controlling-job-execution
    """
    queue = Queue.from_url(URL)
    seen = []
    async with world.faults(services=["worker"]):
        await queue.enqueue("work", key="a", seconds=0.5, timeout=3)
        for _ in range(20):
            await asyncio.sleep(0.1)
            seen.append((await queue.job("a")).status.value)
    status = await wait_for_end(queue, "a")
    assert status != "aborting", "a swept job is never retried"
    assert status != "active" or await queue.count("active"), "a finished job is active again"
    assert status in TERMINAL_STATUSES, "a job never ends"
    # A shutdown cancels the job and queues it again, even after its last attempt.
    shutdowns = sum("shutting down" in line for line in world.logs("worker"))
    assert count(world, "Started") <= 1 + shutdowns, "a job has too many attempts"
    assert "complete" not in seen or status == "complete", "a complete job fails afterwards"


@known_bug("a healthy job is aborted", "healthy_job_swept")
@sim.test(system)
async def test_only_stuck_jobs_are_swept(world):
    """The sweeper cleans up jobs that are past their timeout or heartbeat.

    https://saq-py.readthedocs.io/en/latest/autoapi/saq/worker/index.html
    """
    queue = Queue.from_url(URL)
    # A kill or a reset may leave the job stuck, and the sweeper is then right to abort it.
    async with world.faults(sim.fault.ConnectionDrop, sim.fault.LatencySpike, services=["worker"]):
        await asyncio.sleep(3.8)  # the next sweep is due soon
        await queue.enqueue("work", key="a", seconds=0.5, timeout=600)  # longer than any outage
    assert await wait_for_end(queue, "a") == "complete", "a healthy job is aborted"
