import threading
import time
from contextlib import contextmanager

from redis_sentinel_cluster import SetClient, connect, system

import simharness as sim

wants_pause = threading.Event()


class Pausing(SetClient):
    """Pauses the replica just before a write, so that the write is the first command that the pause holds."""

    def add(self, value):
        if wants_pause.is_set():
            wants_pause.clear()
            connect("redis-2").client_pause(8000, all=False)
        super().add(value)


@contextmanager
def promote_a_paused_replica(world):
    yield
    wants_pause.set()
    time.sleep(2)
    connect("sentinel-1", 26379).sentinel_failover("main")
    time.sleep(8)


@sim.test(system)
def test_failover_to_a_paused_replica(world):
    connect("redis-3").config_set("replica-priority", 0)
    time.sleep(10)  # until the Sentinels know the priority
    faults = promote_a_paused_replica(world)
    world.check_workload(sim.workloads.Set(), Pausing, members="redis", seconds=1, faults=faults)
