from patroni_cluster import Client, cluster

import simharness as sim

SYSTEM = cluster(synchronous_mode="quorum")


@sim.test(SYSTEM)
def test_set(world):
    # A failover takes longer than the leader key lives, which is 20 s.
    world.check_workload(sim.workloads.Set(), Client, members="pg", seconds=25, recovery_seconds=90)
