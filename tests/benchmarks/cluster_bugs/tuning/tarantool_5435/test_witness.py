import threading
import time
from contextlib import contextmanager

from tarantool_cluster import SetClient, connect, system

import simharness as sim

acknowledged = threading.Event()


class Survivor(SetClient):
    def __init__(self, member):
        super().__init__("tarantool-2")

    def add(self, value):
        super().add(value)
        acknowledged.set()


@contextmanager
def failover_before_the_confirmation(world):
    world.kill("tarantool-3")
    links = (sim.scenario.LinkRef(source="tarantool-1", target="tarantool-2"),)
    world.inject(sim.fault.RelayBuffer(links=links, floor_ns=200_000_000, duration_ns=10_000_000_000))
    yield
    acknowledged.clear()
    acknowledged.wait()
    world.partition("tarantool-1")  # loses the confirmation in flight
    world.kill("tarantool-1")
    connect("tarantool-2").eval("require('fiber').create(box.ctl.clear_synchro_queue)")
    time.sleep(5)
    connect("tarantool-2").eval("box.cfg({read_only = false})")
    world.start("tarantool-3")


@sim.test(system)
def test_failover_before_the_confirmation(world):
    faults = failover_before_the_confirmation(world)
    world.check_workload(sim.workloads.Set(), Survivor, seconds=2, recovery_seconds=10, faults=faults)
