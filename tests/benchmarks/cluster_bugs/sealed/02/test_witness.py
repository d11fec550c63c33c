import time
from contextlib import suppress

from nomad_cluster import servers, worker
from test_bug import Jobs, wait_for_worker

import simharness as sim

S = 10**9
SYSTEM = sim.system(nomad=servers(), worker=worker(), prepare=wait_for_worker)


@sim.test(SYSTEM)
def test_purge_during_a_registration(world):
    leader = next(client for client in map(Jobs, SYSTEM.peers("nomad")) if client.status().is_leader)
    node = leader.call("GET", "nodes")[0]["ID"]

    def purge(delay):
        time.sleep(delay)
        with suppress(OSError):
            leader.call("PUT", f"node/{node}/purge")

    # While the first purge waits for the disk, the registration and the later purges form one batch.
    world.inject(sim.fault.ProcessExit(peer="worker"))
    world.inject(sim.fault.SlowDisk(peer=leader.member, delay_ns=3 * S, duration_ns=5 * S))
    world.concurrently(purge, [number / 2 for number in range(11)])
    time.sleep(10)
