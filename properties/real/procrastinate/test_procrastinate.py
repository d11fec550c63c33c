import pytest
from app import app, send_invoice
from procrastinate.jobs import Status

import simharness as sim

system = sim.system(
    db=sim.postgres(setup="procrastinate schema --apply"),
    worker=sim.service("procrastinate worker", ready="Starting worker", after="db", restart="always"),
    env={"PROCRASTINATE_APP": "app.app", "PGHOST": "db", "PGDATABASE": "postgres"},
)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="the job never ends"), strict=False, reason="job_stays_doing"
)
@sim.test(system)
def test_every_job_ends(world):
    """A job that is interrupted is retried.

    https://procrastinate.readthedocs.io/en/stable/howto/production/retry_stalled_jobs.html
    """

    def has_succeeded():
        assert app.job_manager.get_job_status(job) == Status.SUCCEEDED, "the job never ends"
        return True

    with app.open():
        with world.faults():
            job = world.retry(send_invoice.defer)
        world.eventually(has_succeeded, seconds=90)
