import pytest
import time
from itertools import groupby

from locks_app import app, update_account
from procrastinate.jobs import Status

import simharness as sim

system = sim.system(
    db=sim.postgres(setup="procrastinate schema --apply"),
    worker=sim.service("procrastinate worker", ready="Starting worker", after="db", restart="always", replicas=2),
    env={"PROCRASTINATE_APP": "locks_app.app", "PGHOST": "db", "PGDATABASE": "postgres"},
)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="two jobs hold the lock"), strict=False, reason="shutdown_breaks_lock"
)
@sim.test(system)
def test_a_lock_excludes(world):
    """Jobs with the same lock run one at a time. After SIGTERM, a worker finishes its jobs.

    https://procrastinate.readthedocs.io/en/stable/howto/advanced/locks.html
    https://procrastinate.readthedocs.io/en/stable/howto/advanced/shutdown.html
    """
    with app.open():
        # A worker that is paused or cut off cannot be told from a dead one, so the lock cannot hold then.
        with world.faults(sim.fault.ProcessSignal, sim.fault.ProcessExit, services="worker"):
            jobs = [update_account.defer(seconds=seconds) for seconds in (15, 1)]
            time.sleep(1)
        world.eventually(lambda: app.job_manager.get_job_status(jobs[-1]) == Status.SUCCEEDED, seconds=90)
    runs = [run for run, _ in groupby(event["run"] for event in world.events("Step"))]
    assert len(runs) == len(set(runs)), "two jobs hold the lock"
