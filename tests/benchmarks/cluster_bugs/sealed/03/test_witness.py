"""Reaches the assertion by a second route: the members forget their terms, and elect a leader with a shorter log."""

import time
from contextlib import suppress

from pysyncobj_cluster import SYSTEM, Client

import simharness as sim

MEMBERS = ("kv-1", "kv-2", "kv-3")


def leader():
    return next((member for member in MEMBERS if Client(member).is_leader()), None)


@sim.test(SYSTEM)
def test_reply_for_an_applied_position(world):
    for _ in range(3):  # raise the term of the last entry
        world.pause(world.eventually(leader), seconds=2)
        time.sleep(3)
    for member in MEMBERS:
        world.kill(member)
    world.start("kv-1")
    world.start("kv-2")
    time.sleep(6)
    for value in range(10):
        Client("kv-1").write("x", value)
    time.sleep(2)  # the commit index is saved once a second
    world.kill("kv-1")
    world.kill("kv-2")
    world.start("kv-1")
    world.start("kv-3")
    time.sleep(8)
    with suppress(ConnectionError):
        Client("kv-1").write("x", 10)
