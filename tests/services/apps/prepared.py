"""Tests whose system has a function `prepare`, and a service that shows its random numbers."""

import asyncio
import os
import random
import socketserver
import threading
import time
from http.server import BaseHTTPRequestHandler
from urllib.request import urlopen

import pytest
from hypothesis import strategies as st

import simharness as sim
from simharness.services.guest.peer_channel import record

DICE = sim.service("python -m tests.services.apps.dice", ready=80)


def roll():
    """Return the random bytes of the service, and the order in which its threads have run."""
    with urlopen("http://dice", timeout=1) as response:
        return response.read().decode().split()


def first_roll(world):
    record("Prepared", rolled=roll())
    return "a client"


def record_draws(world, number):
    assert world.prepared == "a client"
    with world.faults(linger_seconds=0):
        urandom, order = roll()
    world.restart("dice")
    record("Drawn", urandom=urandom, order=order, restarted=roll()[0], own=random.getrandbits(64))


@sim.test(sim.system(dice=DICE, prepare=first_roll), number=st.just(1))
def as_programs(world, number):
    record_draws(world, number)


@sim.test(sim.system(dice=DICE, prepare=first_roll, test={"executable": True}), number=st.just(1))
def as_executables(world, number):
    record_draws(world, number)


@sim.test(sim.system(prepare=lambda world: random.seed(1)))
def keeps_its_seed():
    assert random.random() == random.Random(1).random()


@sim.test(sim.system(prepare=lambda world: random.seed(1), test={"executable": True}))
def keeps_its_seed_as_executable():
    assert random.random() == random.Random(1).random()


DRAWS = """import os, random, socket, time
from random import seed
name = "parent" if os.fork() else "child" if os.fork() else "seeded"
name == "seeded" and seed(1)
name == "parent" and (server := socket.create_server(("", 80)))
time.sleep(5)
print(name, random.random(), flush=True)
time.sleep(99)
"""


@sim.test(
    sim.system(
        warm=sim.service(["python", "-c", DRAWS], ready=80, executable=True),
        cold=sim.service(["sh", "-c", 'exec python -c "$0"', DRAWS], ready=80),
    )
)
def draws_in_services(world):
    time.sleep(6)
    record("Drawn", lines=sorted(world.logs("warm")) + sorted(world.logs("cold")))


@sim.test(sim.system(dice=DICE, prepare=first_roll, test={"executable": True}, shared_starts=False))
def with_own_starts(world):
    roll()


@sim.test(sim.system(dice=DICE, test={"writable": ["/tmp"]}))
def with_real_files(world):
    roll()


LOADING = (
    "import os, socket, time; server = socket.create_server(('', 80)); "
    "[os.stat('.') for _ in range(20_000)]; print('loaded', flush=True); time.sleep(99)"
)


@sim.test(sim.system(late=sim.service(["python", "-c", LOADING], ready=80, executable=True)))
def begins_after_the_loading(world):
    assert world.logs("late") == ["loaded"]


async def connect(world):
    return await asyncio.open_connection("dice", 80)


@sim.test(sim.system(dice=DICE, prepare=connect))
async def keeps_an_async_client(world):
    reader, writer = world.prepared
    writer.write(b"GET / HTTP/1.0\r\n\r\n")
    assert b" 200 " in await reader.read()
    writer.close()


def doubt(world):
    assert len(world.logs("dice")) == 7


@sim.test(sim.system(dice=DICE, prepare=doubt))
def fails_an_assert(world):
    pass


@sim.test(sim.system(dice=DICE, prepare=lambda world: world.faults()))
def asks_for_faults(world):
    pass


@sim.test(sim.system(prepare=lambda world: time.sleep(6), timeout_seconds=5))
def takes_too_long():
    pass


@sim.test(sim.system(prepare=lambda world: pytest.skip("not today")))
def skips():
    pass
