"""Tests in which faults hit the test function itself."""

import asyncio
import time

from hypothesis import strategies as st

import simharness as sim
from tests.services.apps import cases


def outside():
    return time.monotonic()


def add(counts):
    counts["total"] = int(counts["total"]) + 1


def race(world):
    counts = {"total": 0}
    world.concurrently(lambda _: [world.retry(add, counts) for _ in range(5)], range(3))
    return counts["total"]


@sim.test
def loses_an_update(world):
    assert race(world) == 15


@sim.test(sim.system(test={"executable": True}))
def loses_an_update_traced(world):
    assert race(world) == 15


@sim.test(rounds=st.integers(40, 50))
async def is_late_by_at_most_four_seconds(rounds):
    began = time.monotonic()
    async with asyncio.timeout(60):
        for _ in range(rounds):
            await asyncio.sleep(0.1)
    assert time.monotonic() - began < rounds / 10 + 4.1


@sim.test(cases.ONE)
def races_as_a_client(world):
    world.concurrently(lambda _: outside(), range(20))
    with world.faults(sim.fault.Stall, linger_seconds=0):
        began = time.monotonic()
        for _ in range(10):
            race(world)
        assert time.monotonic() - began < 0.6
    world.concurrently(lambda _: outside(), range(20))


@sim.test()
def has_a_block(world):
    with world.faults():
        pass
