import time
from contextlib import contextmanager

from patroni_cluster import Client
from test_bug import SYSTEM

import simharness as sim


@contextmanager
def leave_only_a_lagging_standby(world):
    time.sleep(10)  # both standbys become voters
    lagging, current, primary = sorted(SYSTEM.peers("pg"), key=lambda member: Client(member).status().is_leader)
    world.partition(primary, [lagging])
    yield
    world.inject(sim.fault.ProcessSignal(peer=current))
    time.sleep(15)
    world.kill(primary)
    time.sleep(30)
    world.heal()
    world.start(current)
    world.start(primary)


@sim.test(SYSTEM)
def test_quorum_shrinks(world):
    faults = leave_only_a_lagging_standby(world)
    world.check_workload(sim.workloads.Set(), Client, members="pg", faults=faults, seconds=2)
