import time
from contextlib import contextmanager

from zookeeper_cluster import SetClient, ensemble

import simharness as sim

system = ensemble()


@contextmanager
def crash_after_a_sync(world):
    (leader,) = [name for name in system.peers("zk") if SetClient(name).is_leader()]
    lagging, other = [name for name in system.peers("zk") if name != leader]
    world.kill(lagging)
    yield
    world.kill(other)
    time.sleep(3)
    world.inject(sim.fault.PeerResurrect(peer=lagging))
    world.inject(sim.fault.SlowDisk(peer=lagging, delay_ns=300_000_000, duration_ns=10_000_000_000))
    world.inject(sim.fault.Stall(peer=lagging, duration_ns=10_000_000_000, delay_ns=2_000_000, prob_ppm=100_000))
    world.start(lagging)
    world.kill(lagging)
    world.kill(leader)
    world.inject(sim.fault.PeerResurrect(peer=other))
    world.start(lagging)
    world.start(leader)


@sim.test(system)
def test_crash_after_a_sync(world):
    world.check_workload(sim.workloads.Set(), SetClient, seconds=2, faults=crash_after_a_sync(world))
