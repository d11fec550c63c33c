"""Consistency checks of the jobs in `billing.py`. Most of them are meant to fail; `test_commands.py` runs them."""

from urllib.request import urlopen

import pytest

import simharness as sim

billing = sim.system(
    web=sim.service(
        "python billing.py serve",
        ready=80,
        setup="python billing.py migrate",
        commands={"renew": "python billing.py overwrites_balance", "job": "python billing.py"},
    )
)


@sim.test(billing)
def test_renewal_during_a_top_up(world):
    with world.check_consistency(settle_seconds=1):
        world.run("renew")
        urlopen("http://web/top-up", b"").close()


@pytest.mark.parametrize("job", ["charges_twice", "half_done", "in_transaction", "with_lock_file"])
@sim.test(billing)
def test_job(world, job):
    with world.check_consistency(settle_seconds=1):
        world.run("job", job)
