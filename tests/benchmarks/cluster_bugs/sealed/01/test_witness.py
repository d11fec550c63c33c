import threading
import time
from contextlib import contextmanager

from redis_sentinel_cluster import SetClient, connect, system

import simharness as sim

wants_pause = threading.Event()
is_promoted = threading.Event()


class Pausing(SetClient):
    """Pauses the replica just before a write, so that the write is the first command that the pause holds."""

    def add(self, value):
        self.master = connect("redis-2" if is_promoted.is_set() else "redis-1")
        if wants_pause.is_set():
            wants_pause.clear()
            connect("redis-2").client_pause(4000, all=False)
        super().add(value)


@contextmanager
def promote_a_paused_replica(world):
    world.kill("sentinel")  # the failover is manual
    yield
    wants_pause.set()
    time.sleep(2.5)
    connect("redis-2").replicaof("no", "one")
    for name in ("redis-1", "redis-3"):
        connect(name).replicaof("redis-2", 6379)
    is_promoted.set()
    time.sleep(4)


@sim.test(system)
def test_failover_to_a_paused_replica(world):
    faults = promote_a_paused_replica(world)
    world.check_workload(sim.workloads.Set(), Pausing, members="redis", seconds=1, faults=faults)
