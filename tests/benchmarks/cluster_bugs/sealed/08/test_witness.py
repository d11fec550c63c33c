import threading
import time
from contextlib import suppress

from etcd_cluster import Registers, connect

import simharness as sim

S = 10**9


def defragment_until_crash():
    with suppress(Exception):
        connect("etcd-3").defragment()


@sim.test(sim.system(etcd=sim.etcd("--snapshot-count=10", replicas=3)))
def test_crash_before_the_snapshot_is_applied(world):
    client = Registers("etcd-1")
    world.retry(client.write, "x", 1)
    time.sleep(1)

    # One very slow sync of the database blocks the apply loop, while the Raft loop goes on.
    world.inject(sim.fault.SlowDisk(peer="etcd-3", delay_ns=60 * S, duration_ns=S))
    threading.Thread(target=defragment_until_crash).start()
    time.sleep(1.5)
    world.retry(client.write, "x", 2)
    time.sleep(0.5)

    world.partition("etcd-3", ["etcd-1", "etcd-2"])
    for value in range(3, 31):
        world.retry(client.write, "x", value)
    for member in ("etcd-1", "etcd-2"):  # after a restart, the log begins at the snapshot
        world.restart(member)
    world.heal()
    world.eventually(lambda: "raft applied incoming snapshot" in str(world.logs("etcd-3")))
    world.restart("etcd-3")
    assert world.retry(Registers("etcd-3").read, "x") == 30
