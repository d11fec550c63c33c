import pytest
from etcd3gw import Etcd3Client

import simharness as sim


class Etcd:
    def __init__(self, member):
        self.etcd = Etcd3Client(member, api_path="/v3/")

    def read(self, key):
        return next(map(int, self.etcd.get(key)), None)

    def write(self, key, value):
        self.etcd.put(key, str(value))

    def delete(self, key):
        self.etcd.delete(key)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(match=r"failed to find local ID|`add_member\S* has not succeeded|revision of \S+ falls"),
    strict=False,
    reason="findings/removed_member_panics, findings/shutdown_waits_for_peer, etcd#17780",
)
@sim.test(sim.system(etcd=sim.etcd(replicas=3, power_loss=True)))
def test_register(world):
    """Reads and writes are linearizable: https://etcd.io/docs/v3.4/learning/api_guarantees/"""
    world.check_workload(sim.workloads.Register(), Etcd)
