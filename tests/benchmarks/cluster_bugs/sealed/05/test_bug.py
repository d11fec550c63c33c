from kazoo.security import OPEN_ACL_UNSAFE, make_digest_acl
from zookeeper_cluster import SetClient, ensemble

import simharness as sim


class Tenants(SetClient):
    """Each element is the node of a tenant, which has its own ACL."""

    def add(self, value):
        owner = make_digest_acl(f"tenant-{value}", "password", all=True)
        self.zk.ensure_path("/set")
        self.zk.create(f"/set/{value}", acl=[owner, *OPEN_ACL_UNSAFE])
        self.zk.set(f"/set/{value}", b"active")


@sim.test(ensemble())
def test_set(world):
    world.check_workload(sim.workloads.Set(), Tenants)
