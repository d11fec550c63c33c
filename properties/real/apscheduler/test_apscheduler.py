import time
from urllib.request import urlopen

import pytest
from apscheduler.jobstores.base import JobLookupError
from apscheduler.schedulers.background import BackgroundScheduler
from settings import options

import simharness as sim

ENV = {"DATABASE_URL": "postgresql://postgres:x@db/postgres"}


def system_of(command, ready):
    app = sim.service(command, ready=ready, after="db", restart="always")
    return sim.system(db=sim.postgres(), app=app, env=ENV, test={"faults": False})


background = system_of("python background.py", ready=8000)
blocking = system_of("python blocking.py", ready="starting")


def known(message, error=AssertionError):
    return pytest.mark.xfail(raises=pytest.RaisesExc(error, match=message), strict=False, reason="findings/")


def post(path):
    urlopen(f"http://app:8000/{path}", data=b"", timeout=5).close()


def runs(world):
    return [line.removeprefix("ran ") for line in world.logs("app") if line.startswith("ran ")]


def assert_jobs_still_run(world):
    before = len(runs(world))
    time.sleep(10)
    assert len(runs(world)) > before, "a periodic job has stopped"


@known("a periodic job has stopped")
@sim.test(background)
def test_jobs_go_on_after_errors_of_the_store(world):
    """The scheduler tries again after an error of the job store, and stored jobs survive a crash.

    https://apscheduler.readthedocs.io/en/3.x/modules/schedulers/base.html (`jobstore_retry_interval`)
    https://apscheduler.readthedocs.io/en/3.x/userguide.html#choosing-the-right-scheduler-job-store-s-executor-s-and-trigger-s
    """
    post("periodic/tick")
    with world.faults(linger_seconds=0):
        time.sleep(2.5)
    assert_jobs_still_run(world)


@known("^.No job by the id", JobLookupError)
@sim.test(background)
def test_a_date_job_runs_once_across_shutdowns(world):
    """A job with the trigger `date` runs just once, and `shutdown` waits for running jobs.

    https://apscheduler.readthedocs.io/en/3.x/modules/triggers/date.html
    https://apscheduler.readthedocs.io/en/3.x/userguide.html#shutting-down-the-scheduler
    """
    names = ["a", "b", "c"]
    for name in names:
        post(f"once/{name}")
        time.sleep(0.1)
    # A job starts before it is removed from the store, so a kill or an outage may repeat it.
    with world.faults(sim.fault.ProcessSignal, services="app", linger_seconds=0):
        time.sleep(1.2)
    time.sleep(5)
    assert sim.total_queue(names, runs(world), exactly_once=True), "a job is lost or repeated"


@known("it has got its stop signal, and has not ended|^a periodic job has stopped", Exception)
@sim.test(background)
def test_shutdown_ends_when_the_running_jobs_do(world):
    """`shutdown` waits until the running jobs have finished, and then returns.

    https://apscheduler.readthedocs.io/en/3.x/userguide.html#shutting-down-the-scheduler
    """
    post("periodic/tick")
    post("monitor/monitor")
    with world.faults(linger_seconds=0):
        time.sleep(4)
    assert_jobs_still_run(world)


@known("it has got its stop signal, and has not ended", Exception)
@sim.test(blocking)
def test_stored_jobs_survive_a_restart(world):
    """Jobs in a persistent store survive restarts of the scheduler.

    https://apscheduler.readthedocs.io/en/3.x/userguide.html#choosing-the-right-scheduler-job-store-s-executor-s-and-trigger-s
    """
    world.kill("app")  # two schedulers must not share a store
    scheduler = BackgroundScheduler(**options())
    scheduler.start(paused=True)
    scheduler.add_job("reports:send", "interval", seconds=2)
    scheduler.shutdown()
    world.start("app")
    with world.faults(linger_seconds=0):
        time.sleep(4)
    assert_jobs_still_run(world)
