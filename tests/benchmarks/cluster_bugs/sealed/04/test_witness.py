import threading
import time
from contextlib import contextmanager

from tarantool_cluster import SetClient, system

import simharness as sim

may_write = {name: threading.Event() for name in system.peers("tarantool")}


class Gated(SetClient):
    def __init__(self, member):
        super().__init__(member)
        self.may_write = may_write[member]

    def add(self, value):
        self.may_write.wait()
        super().add(value)


@contextmanager
def write_during_a_rollback(world):
    yield
    for gate in may_write.values():
        gate.clear()
    time.sleep(1)
    world.partition("tarantool-1")
    world.inject(sim.fault.SlowDisk(peer="tarantool-1", delay_ns=400_000_000, duration_ns=4_000_000_000))
    may_write["tarantool-1"].set()
    time.sleep(2.6)  # the first write is logged, times out, and its rollback is half written
    for gate in may_write.values():
        gate.set()
    time.sleep(1)
    world.heal()


@sim.test(system)
def test_write_during_a_rollback(world):
    for gate in may_write.values():
        gate.set()
    world.check_workload(sim.workloads.Set(), Gated, seconds=1, faults=write_during_a_rollback(world))
