"""Correct test functions that once failed. Each exists twice: for programs, and with the ending `_traced` for executables."""

import datetime as dt
import enum
import ipaddress
import os
import reprlib
import time
import uuid
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from hypothesis import assume
from hypothesis import strategies as st
from hypothesis.errors import UnsatisfiedAssumption

import simharness as sim
from tests.processes.apps.like_linux import OF_LOG_RECORDS, OTHERS, never_called
from tests.services.apps.cases import counter, fails, get


def in_both_runtimes(test=None, **strategies):
    def decorate(function):
        def declare(*, executable):
            return sim.test(sim.system(api=counter(executable=executable), test=test), **strategies)(function)

        globals()[f"{function.__name__}_traced"] = declare(executable=True)
        return declare(executable=False)

    return decorate


class State(enum.StrEnum):
    OPEN = "open"


@dataclass
class Order:
    state: State
    at: dt.datetime
    client: ipaddress.IPv6Network
    price: Decimal


ORDER = Order(
    State.OPEN,
    dt.datetime(2020, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
    ipaddress.IPv6Network("::/64"),
    Decimal("sNaN"),
)


@in_both_runtimes(order=st.just(ORDER), test={"env": {"OWN": 1}})
def passes(world, order):
    assert repr(order) == repr(ORDER)
    assert os.environ["OWN"] == "1" and "OWN" not in get()["env"]

    assert world.retry(get, "limited")["count"] == 0
    assert str(world.logs("api")).count("GET /limited") == 3
    replies = (SimpleNamespace(status_code=status) for status in (408, 429, 404))
    assert world.retry(next, replies).status_code == 404

    def has_three():
        assert get("add")["count"] == 3
        return True

    def skips_its_assert():
        if order := get().get("missing"):
            assert order["paid"]

    world.eventually(has_three)
    with pytest.raises(AssertionError, match=r"the last call failed: assert \d+ == 3"):
        world.eventually(has_three, seconds=0.1)
    with pytest.raises(AssertionError, match="the last call returned None"):
        world.eventually(lambda: get().get("missing"), seconds=0.1)
    with pytest.raises(AssertionError, match=r"returned None, .* after the last `assert`, in the same block"):
        world.eventually(skips_its_assert, seconds=0.1)
    with pytest.raises(TypeError, match="yields"):
        world.eventually(lambda: (yield))
    with pytest.raises(TypeError, match="yields"):
        world.retry(lambda: (yield))
    for unevaluated in ((False for _ in "a"), "a".isdigit):
        with pytest.raises(TypeError, match="always true"):
            world.eventually(lambda result=unevaluated: result)
    for repeat in (world.retry, world.eventually):
        with pytest.raises(UnsatisfiedAssumption):
            repeat(lambda: assume(False))
    with pytest.raises(AssertionError, match="succeeded only after 9 s"):
        world.eventually(lambda: time.sleep(9) or True, seconds=5)


@in_both_runtimes()
def writes_where_only_root_may(world):
    assert uuid.uuid1() != uuid.uuid1()
    with pytest.raises(PermissionError):
        Path("/var/log/test.log").write_text("")


@in_both_runtimes()
def stays_off_after_a_kill(world):
    with world.faults(linger_seconds=0):
        time.sleep(1)
        world.kill("api")
        time.sleep(5)
        assert fails()
        world.start("api")
    assert world.logs("api").count("booting") == 2


@in_both_runtimes()
def xfails(world):
    pytest.xfail("not yet")


class ClientWithALongName:
    pass


@in_both_runtimes()
def fails_with_a_shortened_address(world):
    print(reprlib.repr(ClientWithALongName()))
    assert [ClientWithALongName()] == [ClientWithALongName()]


@in_both_runtimes(test={"tolerate": ["AssertionError"]})
def fails_despite_tolerate(world):
    assert get()["count"] == 7


@sim.test(sim.system(api=counter(), test={"files": {"/var/lib/app/seed.env": "variables.env"}}))
def reads_its_own_file(world):
    assert "FILE" in Path("/var/lib/app/seed.env").read_text()


@in_both_runtimes()
def uses_the_world_with_mocks(world):
    with never_called(*OF_LOG_RECORDS, *OTHERS):
        world.eventually([True, False].pop)
        world.logs("api")
        world.restart("api")
