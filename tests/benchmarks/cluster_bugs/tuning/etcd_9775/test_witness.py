import time

from etcd_cluster import Registers

import simharness as sim

PROXY = sim.service(
    "etcd grpc-proxy start --listen-addr=0.0.0.0:2379 --endpoints=etcd-3:2379", ready=2379, after="etcd"
)


@sim.test(sim.system(etcd=sim.etcd("--snapshot-count=10", replicas=3), proxy=PROXY))
def test_member_of_a_proxy_receives_a_snapshot(world):
    time.sleep(1)
    world.partition("etcd-3", ["etcd-1", "etcd-2"])
    world.pause("etcd-3", seconds=25)  # a running member would notice that it has no leader, and cancel the watch
    client = Registers("etcd-1")
    for value in range(1, 31):
        world.retry(client.write, "x", value)
    for member in ("etcd-1", "etcd-2"):  # after a restart, the log begins at the snapshot
        world.restart(member)
    world.heal()
    assert world.retry(Registers("etcd-3").read, "x") == 30
    time.sleep(2)
