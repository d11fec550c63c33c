from contextlib import contextmanager

from patroni_cluster import Client, status
from test_bug import SYSTEM

import simharness as sim


@contextmanager
def stop_primary(world):
    yield
    primary = next(member["name"] for member in status("pg-1", "cluster")["members"] if member["role"] == "leader")
    others = {"pg-1", "pg-2", "pg-3"} - {primary}
    world.kill(primary)
    world.eventually(lambda: any(Client(member).status().is_leader for member in sorted(others)), seconds=60)
    world.start(primary)


@sim.test(SYSTEM)
def test_failover(world):
    world.check_workload(sim.workloads.Set(), Client, members="pg", faults=stop_primary(world), seconds=1)
