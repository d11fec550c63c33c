from pysyncobj_cluster import SYSTEM, Client

import simharness as sim


@sim.test(SYSTEM)
def test_register(world):
    world.check_workload(sim.workloads.Register(), Client)
