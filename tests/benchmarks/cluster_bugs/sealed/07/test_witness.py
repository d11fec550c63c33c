import time
from contextlib import contextmanager

from redis_cluster import SetClient, cluster, connect, system

import simharness as sim


class Survivor(SetClient):
    def __init__(self, member):
        super().__init__("redis-1" if member == "redis-6" else member)


@contextmanager
def takeover_after_a_restart(world):
    cluster("redis-6", "failover")  # gives it the highest config epoch
    yield
    world.restart("redis-3")
    world.eventually(lambda: connect("redis-3").info()["master_link_status"] == "up")
    time.sleep(1)
    world.kill("redis-6")
    cluster("redis-3", "failover", "takeover")


@sim.test(system)
def test_takeover_after_a_restart(world):
    faults = takeover_after_a_restart(world)
    world.check_workload(sim.workloads.Set(), Survivor, recovery_seconds=10, faults=faults)
