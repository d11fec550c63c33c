"""One consistency check for each bug of `app.py`. It runs as `test_NAME[bug]` and as `test_NAME[twin]`.

Each bug should fail its test, and each twin should pass. Two twins are debatable under faults: `rate_limit` and
`email_rollback`. The list of bugs was fixed before the first run, so do not adapt a test to the check.

`TEXTBOOK_OBSERVE=on` also compares the state outside the database. `TEXTBOOK_AUDIT=on` makes the application write audit rows.
"""

import os
import re

import httpx
import pytest

import simharness as sim

# The test peer imports this module again, without the shell's variables. So `make_system` passes them on.
OBSERVE = os.environ.get("TEXTBOOK_OBSERVE", "off")
AUDIT = os.environ.get("TEXTBOOK_AUDIT", "off")


def connect(world):
    client = httpx.Client(base_url="http://web:8000", timeout=30, verify=False)
    client.get("/health").raise_for_status()
    return client


def make_system(**other_services):
    return sim.system(
        db=sim.postgres(setup="psql -q -v ON_ERROR_STOP=1 -f schema.sql"),
        web=sim.service("gunicorn app:app --threads 4 -b 0.0.0.0:8000", ready=8000, after="db"),
        **other_services,
        env={"DATABASE_URL": "postgresql://postgres@db/postgres", "TEXTBOOK_OBSERVE": OBSERVE, "TEXTBOOK_AUDIT": AUDIT},
        directory=".",
        prepare=connect,
    )


basic = make_system()
with_cache = make_system(cache=sim.redis())
with_worker = make_system(
    cache=sim.redis(), worker=sim.service("python worker.py", ready="working", after=["db", "cache"])
)
with_payments = make_system(payments=sim.service("python payments.py", ready=9000, faults=False))
with_mail = make_system(mail=sim.service("python -m aiosmtpd -n -l 0.0.0.0:25", ready=25, faults=False))


def bug_and_twin(name):
    return pytest.mark.parametrize("bug", [name, "none"], ids=["bug", "twin"])


def client_with_bug(world, bug):
    client = world.prepared
    client.headers["X-Bug"] = bug
    return client


def check(world, observe=None, settle_seconds=1):
    if OBSERVE != "on":
        observe = None
    return world.check_consistency(observe=observe, settle_seconds=settle_seconds)


def as_user(number):
    return {"X-User": str(number)}


@bug_and_twin("lost_update")
@sim.test(basic)
def test_lost_update(world, bug):
    """The bug reads the balance, adds to it, and writes it back. The twin adds in SQL."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/accounts/1/deposits", json={"amount": 20})


@bug_and_twin("token")
@sim.test(basic)
def test_token(world, bug):
    """The bug checks a password reset token, and then marks it as used. The twin does both in one UPDATE."""
    client = client_with_bug(world, bug)
    with check(world):
        token = client.post("/resets").json()["token"]
        client.post("/password", json={"token": token, "password": "new"})


@bug_and_twin("limit")
@sim.test(basic)
def test_limit(world, bug):
    """The bug counts the booked seats, and then inserts a booking. The twin locks the workshop first."""
    client = client_with_bug(world, bug)
    with check(world):
        statuses = [client.post("/workshops/1/bookings", headers=as_user(user)).status_code for user in (1, 2, 3, 4)]
    assert statuses == [201, 201, 201, 409]


@bug_and_twin("write_skew")
@sim.test(basic)
def test_write_skew(world, bug):
    """The bug lets the last two admins step down together. The twin retries a SERIALIZABLE transaction."""
    client = client_with_bug(world, bug)
    with check(world):
        client.delete("/admins/1", headers=as_user(1))
        assert client.delete("/admins/2", headers=as_user(2)).status_code == 409


@bug_and_twin("read_skew")
@sim.test(basic)
def test_read_skew(world, bug):
    """The bug reads two accounts in two statements, during a transfer. The twin uses REPEATABLE READ."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/transfers", json={"from": 1, "to": 2, "amount": 30})
        assert client.get("/summary").json() == {"total": 200}


@bug_and_twin("rate_limit")
@sim.test(with_cache)
def test_rate_limit(world, bug):
    """The bug reads a counter in Redis, and then increments it. The twin compares the result of INCR."""
    import redis  # here, so that the other tests do not pay for the import

    def read_attempts():
        return {"attempts": redis.Redis("cache", decode_responses=True).get("attempts:1")}

    client = client_with_bug(world, bug)
    for _ in range(4):
        client.post("/pin", json={"pin": "0000"})
    with check(world, observe=read_attempts):
        client.post("/pin", json={"pin": "0001"})
        assert client.post("/pin", json={"pin": "0002"}).status_code == 429


@bug_and_twin("stale_cache")
@sim.test(with_cache)
def test_stale_cache(world, bug):
    """The bug deletes the cache key before the commit. The twin puts the row's version into the key."""
    client = client_with_bug(world, bug)
    with check(world, observe=lambda: client.get("/products/1").json()):
        client.get("/products/1")
        client.put("/products/1", json={"price": 12})
        assert client.get("/products/1").json()["price"] == 12


@bug_and_twin("double_charge")
@sim.test(with_payments)
def test_double_charge(world, bug):
    """The bug checks the order, charges, and marks it as paid. The twin locks the order, and sends an idempotency key."""
    client = client_with_bug(world, bug)
    order_id = client.post("/orders", json={"product": 1}).json()["id"]
    with check(world, observe=lambda: client.get("http://payments:9000/charges").json()):
        client.post(f"/orders/{order_id}/pay")


@bug_and_twin("email_rollback")
@sim.test(with_mail)
def test_email_rollback(world, bug):
    """The bug sends a mail before an INSERT that can fail. The twin sends it after the commit."""
    client = client_with_bug(world, bug)
    with check(world, observe=lambda: re.findall(r"To: \S+", "\n".join(world.logs("mail")))):
        client.post("/users", json={"email": "eve@example.com"})


@bug_and_twin("job_before_commit")
@sim.test(with_worker)
def test_job_before_commit(world, bug):
    """The bug queues a job before its row is committed. The twin uses an outbox table."""
    client = client_with_bug(world, bug)
    with check(world, settle_seconds=6):
        client.post("/exports")


@bug_and_twin("idempotency")
@sim.test(basic)
def test_idempotency(world, bug):
    """The bug looks up the key, creates the order, and stores the key. The twin locks the key first."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/orders", json={"product": 1}, headers={"Idempotency-Key": "k1"})


@bug_and_twin("expiry")
@sim.test(basic)
def test_expiry(world, bug):
    """The bug extends a subscription for each delivery of a webhook. The twin extends it only if it inserted the event."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/trial")
        client.post("/webhooks/renewed", json={"id": "evt_1"})


@bug_and_twin("invoice")
@sim.test(basic)
def test_invoice(world, bug):
    """The bug adds 1 to the highest invoice number. The twin increments a counter row."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/invoices", json={"amount": 50})


@bug_and_twin("etag")
@sim.test(basic)
def test_etag(world, bug):
    """The bug compares If-Match in Python. The twin compares it in the UPDATE."""
    client = client_with_bug(world, bug)
    page = client.post("/pages", json={"body": "draft"})
    url = f"/pages/{page.json()['id']}"
    if_match = {"If-Match": page.headers["ETag"]}
    with check(world):
        client.put(url, json={"body": "by ann"}, headers=if_match)
        assert client.put(url, json={"body": "by bob"}, headers=if_match | as_user(2)).status_code == 412


@bug_and_twin("upload")
@sim.test(basic)
def test_upload(world, bug):
    """The bug overwrites a file, and then stores its checksum. The twin writes a new file, and stores both path and checksum."""
    client = client_with_bug(world, bug)
    with check(world, observe=lambda: {"avatar": client.get("/avatar").text}):
        client.put("/avatar", content=b"a cat")
        client.put("/avatar", content=b"a dog")


@bug_and_twin("soft_delete")
@sim.test(basic)
def test_soft_delete(world, bug):
    """The bug writes back the `deleted_at` that it read. The twin updates only a page that is not deleted."""
    client = client_with_bug(world, bug)
    with check(world):
        page = client.post("/pages", json={"body": "draft"})
        url = f"/pages/{page.json()['id']}"
        client.patch(url, json={"body": "final"})
        client.delete(url)


@bug_and_twin("deadlock")
@sim.test(basic)
def test_deadlock(world, bug):
    """The bug locks the source account, and then the target. The twin locks them in the order of their ids."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/transfers", json={"from": 1, "to": 2, "amount": 30})
        client.post("/transfers", json={"from": 2, "to": 1, "amount": 10})


@bug_and_twin("global_user")
@sim.test(basic)
def test_global_user(world, bug):
    """The bug keeps the current user in a global variable. The twin uses `flask.g`."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/pages", json={"body": "by ann"}, headers=as_user(1))
        client.post("/pages", json={"body": "by bob"}, headers=as_user(2))


@bug_and_twin("half_done")
@sim.test(basic)
def test_half_done(world, bug):
    """The bug writes an order in autocommit, so a crash leaves a part of it. The twin uses one transaction."""
    client = client_with_bug(world, bug)
    with check(world):
        client.post("/orders", json={"product": 1})


@bug_and_twin("dual_write")
@sim.test(with_worker)
def test_dual_write(world, bug):
    """The bug commits, and can crash before it updates the index in Redis. The twin uses an outbox table."""
    client = client_with_bug(world, bug)
    with check(world, observe=lambda: client.get("/search").json(), settle_seconds=6):
        client.post("/products", json={"name": "pen"})
