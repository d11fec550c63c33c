"""Test functions as users write them. The tests beside this folder run them, so their names do not begin with `test`."""

import asyncio
import datetime
import json
import os
import socket
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from unittest import mock
from urllib.request import urlopen

import pytest
from hypothesis import assume, example, note, seed, settings
from hypothesis import strategies as st

import simharness as sim


def counter(delay=0, address="0.0.0.0", **options):
    return sim.service(f"python -m tests.services.apps.counter {delay} {address}", **{"ready": 80, **options})


def get(path="", host="api"):
    with urlopen(f"http://{host}/{path}", timeout=1) as response:
        return json.load(response)


def fails(path="", host="api"):
    with suppress(OSError):
        get(path, host)
        return False
    return True


ONE = sim.system(api=counter())
THREE = sim.system(
    db=counter(3, ready="listening"),
    api=counter(1, replicas=2, after="db", ready=lambda host: get(host=host), env={"OWN": 1}),
    env={"BOTH": "env"},
    env_file="variables.env",
)


@dataclass
class Order:
    items: frozenset
    at: datetime.date


@sim.test(THREE)
def passes_with_order_names_and_variables(world):
    assert get()["began"] >= get(host="db")["began"] + 3
    assert sorted(get()["peer"] for _ in range(4)) == ["api-1", "api-1", "api-2", "api-2"]
    assert len(socket.getaddrinfo("api", 80, type=socket.SOCK_STREAM)) == 2
    assert {"OWN": "1", "BOTH": "env", "FILE": "from the file"}.items() <= get()["env"].items()
    assert "OWN" not in get(host="db")["env"]


@sim.test(THREE)
def passes_with_faults_by_hand(world):
    get("add", "db")
    world.restart("db")
    assert get(host="db")["count"] == 1
    assert world.logs("db").count("booting") == 2
    world.kill("api-1")
    assert fails(host="api-1") and not fails(host="api-2")
    world.start("api-1")
    world.partition("api-1", "test")
    assert fails(host="api-1") and not fails(host="api-2")
    world.heal()
    world.pause("db", seconds=5)
    began = time.monotonic()
    world.retry(get, host="db")
    assert 4.9 < time.monotonic() - began < 7


@sim.test(sim.system(api=counter(ports=[80])))
def passes_with_a_published_port(world):
    assert get(host="localhost")["peer"] == "api"
    world.kill("api")
    assert fails(host="localhost")


@sim.test(ONE)
def passes_with_long_events(world):
    world.concurrently(get, ["add"] * 4)
    assert [(event["peer"], event["share"], len(event["padding"])) for event in world.events("Added")] == [
        ("api", 0.5, 20_000)
    ] * 4


@sim.test(ONE)
async def passes_async(world):
    async def add(path):
        return await world.retry(asyncio.to_thread, get, path)

    async with world.faults(sim.fault.PeerPause):
        assert len(await world.concurrently(add, ["add", "add"])) == 2
    await world.eventually(lambda: asyncio.to_thread(get))
    assert await world.concurrently(lambda path: add(path), []) == world.retry(world.concurrently, get, []) == []


@sim.test(ONE, order=st.just(Order(frozenset("abc"), datetime.date(2020, 1, 2))))
def passes_with_a_dataclass(world, order):
    assert order == Order(frozenset("cba"), datetime.date(2020, 1, 2))


@sim.test(ONE)
def fails_its_assert(world):
    note("a note")
    count = get()["count"]
    assert count == 7


@sim.test(sim.system(api=counter(), timeout_seconds=5))
def fails_to_return(world):
    time.sleep(6)


@sim.test(ONE)
def fails_by_exit(world):
    sys.exit(0)


@sim.test(ONE)
def fails_by_result(world):
    return get()["count"] == 7


@sim.test(ONE)
def fails_without_with(world):
    world.faults()


@sim.test(ONE)
def fails_eventually(world):
    world.eventually(lambda: get()["count"], seconds=2)


@sim.test(ONE)
async def fails_eventually_async(world):
    async def never():
        return False

    await world.eventually(lambda: never(), seconds=2)


@sim.test(ONE)
def fails_in_a_client(world):
    def check(number):
        assert number == 1

    world.concurrently(lambda number: world.retry(check, number), [1, 2])


@sim.test(sim.system(api=counter(restart="no", outage_errors=["exit status 3"])))
def fails_without_restart(world):
    world.pause("api", seconds=0.1)
    with world.faults():
        fails("exit")


@sim.test(sim.system(api=counter(address="127.0.0.1", ready_seconds=2)))
def fails_to_become_ready(world):
    pass


@sim.test(ONE)
def fails_with_a_wrong_name(world):
    world.restart("apj")


@seed(0)
@settings(max_examples=300)
@sim.test(ONE, paths=st.lists(st.just("add"), min_size=1, max_size=4))
def adds_twice(world, paths):
    with world.faults():
        world.concurrently(lambda path: world.retry(get, path), paths)
    assert get()["count"] <= len(paths)


@seed(0)
@sim.test(sim.system(api=counter(replicas=2), stub=counter(faults=False)), number=st.integers(0, 3))
@settings(max_examples=40)
def has_faults_only_in_blocks(world, number):
    assume(number != 2)
    network = (sim.fault.OneWayCut, sim.fault.LossBurst, sim.fault.DnsFailure, sim.fault.DnsDelay)
    for kinds in ((), (sim.fault.PeerSlow, *network, sim.fault.ClockOffset, sim.fault.ClockDrift)):
        with world.faults(*kinds):
            for host in ("api", "stub", "api"):
                world.retry(get, host=host)
        for host in ("api-1", "api-2", "stub"):
            get(host=host)
    assert world.logs("stub").count("booting") == 1


@settings(max_examples=2)
@example(number=123_456)
@sim.test(ONE, number=st.integers(0, 3))
def fails_its_example(world, number):
    assert number < 10


@settings(max_examples=1)
@sim.test(ONE)
def takes_a_fixture(world, value):
    assert value == {"size": [1.5]}


def takes_a_path(world, path):
    get(path)


@sim.test(ONE)
def fails_in_a_late_thread(world):
    threading.Timer(1, lambda: 1 / 0).start()


@sim.test(ONE)
def fails_with_a_partition_in_a_block(world):
    world.partition("api", "test")
    with world.faults():
        pass


def expecting(wanted):
    def body(world):
        assert get()["count"] == wanted

    return sim.test(ONE)(body)


fails_from_a_factory, passes_from_a_factory = expecting(5), expecting(0)


@sim.test(ONE)
def skips(world):
    pytest.skip("not today")


def in_a_thread(function):
    thread = threading.Thread(target=function)
    thread.start()
    thread.join()


@sim.test()
def skips_in_a_thread():
    in_a_thread(lambda: pytest.skip("not today"))


@sim.test()
def skips_after_an_error_of_a_thread():
    in_a_thread(lambda: 1 / 0)
    in_a_thread(pytest.skip)


@sim.test(ONE)
def skips_in_a_thread_after_a_broken_claim(world):
    world.never("ServiceReady")
    in_a_thread(pytest.skip)


@settings(max_examples=6)
@sim.test(sim.system(api=counter(), other=counter()))
def works_beside_its_blocks(world):
    get()
    with world.faults():
        pass
    with world.faults(services="other"):
        get()


@sim.test(ONE)
def skips_beside_an_error(world):
    world.concurrently(lambda number: 1 / 0 if number else pytest.skip(), range(2))


@sim.test(ONE)
def exits_in_a_retry(world):
    world.eventually(lambda: pytest.exit("enough", 7))


@sim.test(ONE)
def rejects(world):
    assume(False)


@sim.test(ONE, number=st.integers(0, 9))
def rejects_zero(world, number):
    assume(number)


@sim.test(ONE)
def rejects_all(world):
    assume(False)


@sim.test(ONE)
def rejects_after_its_faults(world):
    with world.faults():
        pass
    assume(False)


@sim.test(ONE)
def sends_one_request(world):
    with world.faults():
        get()


@mock.patch.dict("os.environ", IGNORED="yes")
@sim.test(ONE)
def is_wrapped(world):
    pass


@sim.test(ONE)
def passes_without_repeating_a_refusal(world):
    with pytest.raises(OSError, match="404"):
        world.retry(get, "missing")
    assert str(world.logs("api")).count("GET /missing") == 1


@sim.test(ONE, data=st.data())
def draws_with_data(world, data):
    first = data.draw(st.integers(0, 9))
    assert data.draw(st.integers(0, 9).filter(lambda number: number % 2), label="odd") <= first


@sim.test(ONE)
def fails_by_catching_an_assertion(world):
    with suppress(AssertionError), world.faults():
        raise AssertionError


@sim.test(ONE)
def catches_an_error_of_a_block(world):
    with suppress(OSError), world.faults():
        time.sleep(0.1)
        get()
    get()


@sim.test(sim.system(api=counter(ready="listening", env={"DRAIN_SECONDS": 5})))
def outlasts_a_shutdown(world):
    with world.faults(sim.fault.ProcessSignal):
        pass
    assert world.logs("api").count("listening") == 2


@sim.test(ONE)
def restarts_by_hand(world):
    with world.faults(sim.fault.DnsFailure):
        world.restart("api")


def with_options(**options):
    """Return a test whose service has these options only in a process that has the variable."""

    def body(world):
        pass

    return sim.test(sim.system(api=counter(**options if "SHELL_ONLY" in os.environ else {})))(body)


reads_the_shell = with_options()
