import time

from kazoo.security import OPEN_ACL_UNSAFE, make_digest_acl
from zookeeper_cluster import ensemble, session

import simharness as sim


@sim.test(ensemble("zookeeper.snapCount=20"))
def test_restart_after_a_fuzzy_snapshot(world):
    zk = session("zk-2")
    zk.create("/set")
    # Writing a large root node lets other threads run between the ACL table and the tenants' nodes.
    zk.set("/", bytes(50_000))
    for first in range(0, 120, 20):
        world.inject(sim.fault.Stall(peer="zk-1", duration_ns=10**9, delay_ns=30_000_000, prob_ppm=200_000))
        for tenant in range(first, first + 20):
            owner = make_digest_acl(f"tenant-{tenant}", "password", all=True)
            zk.create_async(f"/set/{tenant}", acl=[owner, *OPEN_ACL_UNSAFE])
            zk.set_async(f"/set/{tenant}", b"active")
            time.sleep(0.02)
        time.sleep(1)
        world.restart("zk-1")
