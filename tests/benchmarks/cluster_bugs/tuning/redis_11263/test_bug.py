from redis_cluster import SetClient, system

import simharness as sim


@sim.test(system)
def test_set(world):
    world.check_workload(sim.workloads.Set(), SetClient)
