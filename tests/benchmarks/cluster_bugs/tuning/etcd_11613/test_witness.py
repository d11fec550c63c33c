import threading
import time
from contextlib import contextmanager, suppress

from etcd_cluster import connect
from test_bug import Jobs

import simharness as sim

S = 10**9
WAIT_FOR_COPY = ["sh", "-c", "until grep -qs jobs/ data/member/snap/db.tmp*; do sleep 0.1; done"]


def defragment_until_crash():
    with suppress(Exception):
        connect("etcd-3").defragment()


@contextmanager
def interrupted_defragmentation(world):
    yield
    world.inject(sim.fault.SlowDisk(peer="etcd-3", delay_ns=S, duration_ns=12 * S))
    threading.Thread(target=defragment_until_crash).start()
    world.run("wait_for_copy", replica="etcd-3")
    time.sleep(1.5)  # the copy is now committed, but not yet renamed
    world.inject(sim.fault.ProcessExit(peer="etcd-3"))
    time.sleep(15)
    admin = connect("etcd-3")
    admin.compact(world.retry(admin.put, "mark", "").header.revision, physical=True)
    admin.defragment()
    world.restart("etcd-3")


@sim.test(sim.system(etcd=sim.etcd(replicas=3, commands={"wait_for_copy": WAIT_FOR_COPY})))
def test_second_defragmentation(world):
    world.check_workload(sim.workloads.Queue(exactly_once=True), Jobs, faults=interrupted_defragmentation(world))
