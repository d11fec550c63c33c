import time

import jobs
import pytest
from redis import Redis
from rq import Queue, RateLimit, Repeat, Retry, Worker
from rq.job import Dependency

import simharness as sim

WORKER = "rq worker --url redis://redis --worker-ttl 35 --maintenance-interval 15 --job-monitoring-interval 5"
queue = Queue(connection=Redis("redis"))


def deployment(arguments, replicas=1):
    # `restart="always"` is the systemd unit of https://python-rq.org/patterns/systemd/
    worker = sim.service(
        f"{WORKER} {arguments}",
        ready="Listening on",
        after="redis",
        replicas=replicas,
        restart="always",
        tolerate=["JobError"],
    )
    return sim.system(redis=sim.redis("hz 1"), worker=worker, timeout_seconds=600, prepare=lambda world: time.sleep(1))


def known_bugs(**messages):
    """Expect the assertion message of each named finding."""
    raises = pytest.RaisesExc(AssertionError, match=f"^({'|'.join(messages.values())})")
    return pytest.mark.xfail(raises=raises, strict=False, reason=", ".join(f"findings/{name}" for name in messages))


def worker_faults(world):
    """Redis itself stays up, so it loses no data."""
    return world.faults(services=["worker"])


def wait_for_end(world, *accepted):
    """Wait until each job is finished or failed. Recovery takes 65 s, and 60 s more from the intermediate queue."""
    for _ in range(40):
        if all(job.get_status() in ("finished", "failed") for job in accepted):
            break
        # A dead worker may hold these locks for 15 minutes. Shorten that wait.
        for lock in (queue.registry_cleaning_key, queue.started_job_registry.cleanup_lock_key):
            queue.connection.expire(lock, 30, lt=True)
        time.sleep(6)
    statuses = [job.get_status().value for job in accepted]
    for job, status in zip(accepted, statuses, strict=True):
        assert status != "started" or job not in queue.failed_job_registry, "a failed job stays started"
    return statuses


def starts(world, job):
    return sum(event["job"] == job.id for event in world.events("Started"))


@known_bugs(retry_lost="a job never ends")
@sim.test(deployment("--with-scheduler default"))
def test_a_job_with_retries_ends(world):
    """The job of a killed worker is retried or ends in the FailedJobRegistry.

    https://python-rq.org/docs/results/#dealing-with-interruptions, https://python-rq.org/docs/exceptions/
    """
    with worker_faults(world):
        job = queue.enqueue(jobs.fail_once, retry=Retry(max=3, interval=1))
        time.sleep(1)
    (status,) = wait_for_end(world, job)
    assert status in ("finished", "failed"), "a job never ends"


@known_bugs(
    dependents_after_failure="a dependent job (runs twice|stays deferred)",
    failed_job_stays_started="a failed job stays started",
)
@sim.test(deployment("default", replicas=2))
def test_a_dependent_job_runs_once(world):
    """With `allow_failure`, a job is enqueued when its dependencies have finished or failed.

    https://python-rq.org/docs/#job-dependencies
    """
    with worker_faults(world):
        parents = [queue.enqueue(jobs.fail, job_id="bad"), queue.enqueue(jobs.work, 0.4, job_id="good")]
        child = queue.enqueue(jobs.work, job_id="child", depends_on=Dependency(parents, allow_failure=True))
    statuses = wait_for_end(world, *parents, child)
    assert statuses[2] != "deferred", "a dependent job stays deferred"
    assert set(statuses) <= {"finished", "failed"}, "a job never ends"
    assert starts(world, child) <= 1, "a dependent job runs twice"


@known_bugs(repeat_doubled="a job repeats too often", failed_job_stays_started="a failed job stays started")
@sim.test(deployment("default"))
def test_a_job_repeats_as_often_as_asked(world):
    """`Repeat(times=1)` runs a job once more after its first success.

    https://python-rq.org/docs/scheduling/#repeating-jobs
    """
    with worker_faults(world):
        job = queue.enqueue(jobs.work, repeat=Repeat(times=1))
    (status,) = wait_for_end(world, job)
    assert status in ("finished", "failed"), "a job never ends"
    assert starts(world, job) <= 2, "a job repeats too often"


@known_bugs(two_abandoned_parents="a dependent job stays deferred")
@sim.test(deployment("default", replicas=2))
def test_abandoned_dependencies_count_as_failed(world):
    """An abandoned job fails, so a job with `allow_failure` runs after it.

    https://python-rq.org/docs/exceptions/#abandonedjoberror, https://python-rq.org/docs/#job-dependencies
    """
    parents = [queue.enqueue(jobs.work, 10) for _ in range(2)]
    child = queue.enqueue(jobs.work, depends_on=Dependency(parents, allow_failure=True))
    world.eventually(lambda: len(world.events("Started")) == 2)
    world.concurrently(world.restart, ["worker-1", "worker-2"])
    assert wait_for_end(world, child) == ["finished"], "a dependent job stays deferred"


@known_bugs(finished_job_fails="a finished job fails afterwards", failed_job_stays_started="a failed job stays started")
@sim.test(deployment("default"))
def test_a_finished_job_stays_finished(world):
    """The end of a job admits the next job with its key. Only a job that fails is marked as failed.

    https://python-rq.org/docs/#concurrency-rate-limits, https://python-rq.org/docs/exceptions/
    """
    with worker_faults(world):
        accepted = [queue.enqueue(jobs.work, job_id=name, rate_limit=RateLimit("key", 1)) for name in "ab"]
    statuses = wait_for_end(world, *accepted)
    assert set(statuses) <= {"finished", "failed"}, "a job never ends"
    for job in accepted:
        results = {result.type.name for result in job.results()}
        assert results != {"SUCCESSFUL", "FAILED"}, "a finished job fails afterwards"


@known_bugs(slow_shutdown="a worker takes long to stop")
@sim.test(sim.system(redis=sim.redis("hz 1")))
def test_a_worker_stops_promptly(world):
    """After SIGTERM, a worker waits only for its job. `unsubscribe` is its last step. The limit of 10 s is ours.

    https://python-rq.org/docs/workers/#taking-down-workers
    """
    worker = Worker([queue])
    worker.subscribe()
    time.sleep(1)
    # The test measures its own time, so a pause or an outage would exceed the limit.
    with world.faults(sim.fault.Stall, services=["test"]):
        start = time.monotonic()
        worker.unsubscribe()
        assert time.monotonic() - start < 10, "a worker takes long to stop"
