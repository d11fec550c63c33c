from etcd_cluster import Member, Registers

import simharness as sim

PROXY = "etcd grpc-proxy start --listen-addr=0.0.0.0:2379 --endpoints=etcd-1:2379,etcd-2:2379,etcd-3:2379"
SYSTEM = sim.system(etcd=sim.etcd(replicas=3), proxy=sim.service(PROXY, ready=2379, after="etcd"))


class ThroughProxy(Member):
    def __init__(self, member):
        super().__init__(member)
        self.proxy = Registers("proxy")

    def read(self, key):
        return self.proxy.read(key)

    def write(self, key, value):
        self.proxy.write(key, value)

    def close(self):
        self.proxy.close()
        super().close()


@sim.test(SYSTEM)
def test_register(world):
    world.check_workload(sim.workloads.Register(), ThroughProxy, members="etcd")
