from patroni_cluster import Client, cluster

import simharness as sim

SYSTEM = cluster(synchronous_mode="quorum")


@sim.test(SYSTEM)
def test_set(world):
    world.check_workload(sim.workloads.Set(), Client, members="pg", recovery_seconds=90)
