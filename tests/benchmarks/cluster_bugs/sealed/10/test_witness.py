import time
from contextlib import contextmanager

from pysyncobj_cluster import SYSTEM, Client

import simharness as sim

MEMBERS = ("kv-1", "kv-2", "kv-3")


def leader():
    return next((member for member in MEMBERS if Client(member).is_leader()), None)


@contextmanager
def restart_all_with_one_late(world):
    for _ in range(3):  # raise the term of the last entry
        world.pause(world.eventually(leader), seconds=2)
        time.sleep(3)
    for member in MEMBERS:
        world.kill(member)
    world.start("kv-1")
    world.start("kv-2")
    yield
    world.kill("kv-1")
    world.kill("kv-2")
    world.start("kv-3")
    world.start("kv-1")
    time.sleep(10)
    world.start("kv-2")
    time.sleep(10)


@sim.test(SYSTEM)
def test_all_members_restart(world):
    world.check_workload(sim.workloads.Register(), Client, faults=restart_all_with_one_late(world), seconds=8)
