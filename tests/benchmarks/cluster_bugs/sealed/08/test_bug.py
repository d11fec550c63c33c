from etcd_cluster import Registers

import simharness as sim


@sim.test(sim.system(etcd=sim.etcd(replicas=3, power_loss=True)))
def test_register(world):
    world.check_workload(sim.workloads.Register(), Registers)
