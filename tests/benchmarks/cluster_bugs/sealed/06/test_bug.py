from zookeeper_cluster import SetClient, ensemble

import simharness as sim


@sim.test(ensemble())
def test_set(world):
    world.check_workload(sim.workloads.Set(), SetClient)
