"""Service tests of `bank.py`. Most of them are meant to fail; `test_consistency.py` runs them."""

import asyncio
import http.client
import time
from contextlib import suppress
from urllib.request import urlopen

import pytest

import simharness as sim

MIGRATE = "python bank.py migrate"
ON_SQLITE = sim.system(web=sim.service("python bank.py", ready=80, setup=MIGRATE))
ON_POSTGRES = sim.system(
    db=sim.postgres(setup=MIGRATE),
    web=sim.service("python bank.py", ready=80, after="db", replicas=2),
    worker=sim.service("python bank.py work", after="db"),
    env={"DATABASE_URL": "postgresql://db/postgres"},
)


def post(handler):
    urlopen(f"http://web/{handler}", b"form=1").close()


@pytest.mark.parametrize(
    "handler",
    [
        "lost_update",
        "half_done",
        "unhandled",
        "unhandled_after_a_write",
        "random_rows",
        "random_balance",
        "logs_refusals",
        "stale_lock",
        "waits_for_stale_lock",
        "nothing",
        "process_lock",
        "row_lock",
    ],
)
@sim.test(ON_SQLITE)
def test_sqlite(world, handler):
    with world.check_consistency():
        post(handler)


@pytest.mark.parametrize("handler", ["row_lock", "unique", "optimistic", "serializable", "outbox", "process_lock"])
@sim.test(ON_POSTGRES)
def test_postgres(world, handler):
    with world.check_consistency():
        world.retry(post, handler)


@sim.test(ON_SQLITE)
def test_accepts_one_of_two(world):
    with world.check_consistency(faults=False):
        post("lost_update")
        post("row_lock")


@sim.test(ON_SQLITE)
def test_broken_after_one_request(world):
    with world.check_consistency():
        post("leaks_lock")
        with suppress(OSError):
            post("leaks_lock")


@sim.test(ON_SQLITE)
def test_accepts_too_much(world):
    with world.check_consistency():
        post("lost_update")


@sim.test(ON_SQLITE)
async def test_async(world):
    async with world.check_consistency(observe=lambda: asyncio.sleep(0, {"constant": 1})):
        reader, writer = await asyncio.open_connection("web", 80)
        writer.write(b"POST /lost_update HTTP/1.1\r\nHost: web\r\n\r\n")
        assert b" 200 " in await reader.read()


@sim.test(sim.system(web=sim.service("python bank.py single", ready=80, setup=MIGRATE)))
def test_one_thread(world):
    with world.check_consistency():
        post("lost_update")


@sim.test(ON_SQLITE)
def test_tls(world):
    with world.check_consistency(), suppress(OSError):
        http.client.HTTPSConnection("web", 80, timeout=1).request("POST", "/lost_update")


@sim.test(ON_SQLITE)
def test_random_seed_data(world):
    post("random_balance")
    with world.check_consistency(faults=False):
        post("lost_update")


@sim.test(ON_SQLITE)
def test_background(world):
    with world.check_consistency(faults=False):
        post("in_background")
        post("row_lock")


@sim.test(ON_SQLITE)
def test_two_late_jobs(world):
    with world.check_consistency(faults=False):
        post("in_background")


@pytest.mark.parametrize("job", ["late_deposit", "late_second_update"])
@pytest.mark.parametrize("handler", ["process_lock", "rollback_first"])
@sim.test(ON_SQLITE)
def test_request_overwrites_a_late_job(world, handler, job):
    with world.check_consistency(faults=False):
        post(handler)
        post(job)


@sim.test(ON_SQLITE)
def test_late_job_would_wait_for_sqlite(world):
    with world.check_consistency(faults=False):
        post("row_lock")
        post("two_late_writes")


@pytest.mark.parametrize("handler", ["late_deposit_under_a_lock", "entry_before_the_lock", "raises_without_the_lock"])
@sim.test(ON_SQLITE)
def test_timeout_in_a_long_hold(world, handler):
    with world.check_consistency(faults=False):
        post(handler)


@sim.test(ON_SQLITE)
def test_endless_retries(world):
    with world.check_consistency():
        while True:
            with suppress(OSError):
                return post("lost_update")
            time.sleep(60)


@sim.test(ON_SQLITE)
def test_ignores_too_much(world):
    with world.check_consistency(ignore=["entries", "entrys"], faults=False):
        post("half_done")


@sim.test(ON_SQLITE)
def test_two_requests(world):
    with world.check_consistency(settle_seconds=1):
        post("row_lock")
        post("unique")


@sim.test(sim.system(**ON_SQLITE.services, mail=sim.service("python bank.py", ready=80)))
def test_held_message(world):
    with world.check_consistency(faults=False):
        post("small_pool")
