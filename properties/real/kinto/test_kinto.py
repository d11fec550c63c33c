import time

import pytest
import requests

import simharness as sim

RECORDS = "/buckets/b/collections/c/records"


def call(method, path, json=None, headers=None):
    url = f"http://api:8888/v1{path}"
    response = requests.request(method, url, json=json, headers=headers, auth=("ann", "x"), timeout=5)
    if response.status_code >= 500 or response.status_code == 409:  # Kinto asks for a retry of both
        raise ConnectionError(response.text)
    return response


def read(world, query=""):
    return world.retry(call, "GET", RECORDS + query).json()["data"]


def create_collection(world):
    for path in ("/buckets/b", "/buckets/b/collections/c", f"{RECORDS}/first"):
        call("PUT", path, {"data": {"names": []}}).raise_for_status()


FILES = {"kinto.ini": "kinto.ini"}
# Kinto logs an IntegrityError if two writes get one timestamp. It answers 409, as documented.
system = sim.system(
    db=sim.postgres(files=FILES, setup="kinto migrate --ini kinto.ini"),
    api=sim.service("kinto start --ini kinto.ini", files=FILES, ready=8888, after="db", tolerate=["IntegrityError"]),
    prepare=create_collection,
)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^an update is lost"),
    strict=False,
    reason="findings/if_match_lost_update",
)
@sim.test(system)
def test_if_match_loses_no_update(world):
    """A write with If-Match gets 412 if the record has changed meanwhile.

    https://docs.kinto-storage.org/en/stable/api/1.x/timestamps.html#concurrency-control
    """

    def append(name):
        while True:
            old = call("GET", f"{RECORDS}/first")
            names, condition = old.json()["data"]["names"], {"If-Match": old.headers["ETag"]}
            if name in names or call("PUT", f"{RECORDS}/first", {"data": {"names": [*names, name]}}, condition).ok:
                return

    with world.faults():
        world.concurrently(lambda name: world.retry(append, name), "ab")
    assert sim.total_set(["a", "b"], read(world)[0]["names"]), "an update is lost"


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^(an acknowledged record|a failed batch) is"),
    strict=False,
    reason="findings/batch_acknowledges_rollback",
)
@sim.test(system)
def test_a_batch_is_one_transaction(world):
    """A batch is one transaction. A 5xx rolls it back, and a 4xx of one request does not.

    https://docs.kinto-storage.org/en/stable/api/1.x/batch.html#about-transactions
    """

    def send(name):
        ids = [f"{name}1", "shared", f"{name}2"]
        batch = {"defaults": {"method": "PUT"}, "requests": [{"path": f"{RECORDS}/{id}"} for id in ids]}
        try:
            responses = call("POST", "/batch", batch).json()["responses"]
        except OSError:
            return []
        return [response["body"]["data"]["id"] for response in responses if response["status"] < 300]

    with world.faults():
        acknowledged = world.concurrently(send, "ab")
    stored = {record["id"] for record in read(world)}
    attempted = ["shared", "a1", "a2", "b1", "b2"]
    written = ["first", *acknowledged[0], *acknowledged[1]]
    assert sim.total_set(written, stored, attempted=attempted), "an acknowledged record is lost"
    for name, ids in zip("ab", acknowledged, strict=True):
        assert ids or (f"{name}1" in stored) == (f"{name}2" in stored), "a failed batch is stored in part"


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="^a change is never synchronised"),
    strict=False,
    reason="findings/since_misses_change",
)
@sim.test(system)
def test_polling_misses_no_change(world):
    """A client that polls with _since, from the newest timestamp that it has, gets each change.

    https://docs.kinto-storage.org/en/stable/tutorials/synchronisation.html#polling-for-remote-changes
    """
    local = {}

    def poll():
        changes = read(world, f"?_sort=last_modified&_since={max(local.values(), default=0)}")
        local.update({record["id"]: record["last_modified"] for record in changes})

    def write_and_poll(name, delay):
        time.sleep(delay)
        world.retry(call, "PUT", f"{RECORDS}/{name}").raise_for_status()
        if name == "b":
            poll()

    with world.faults():
        world.concurrently(write_and_poll, [("a", 0), ("b", 0.1)])
    poll()
    assert sim.total_set(["first", "a", "b"], local.keys()), "a change is never synchronised"
