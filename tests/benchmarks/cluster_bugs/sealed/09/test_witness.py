import time
from contextlib import contextmanager

from nats_cluster import cluster
from test_bug import Limits, Settings, prepare

import simharness as sim


@contextmanager
def down_during_a_snapshot(world):
    world.kill("nats-3")
    yield
    time.sleep(120)  # the interval between metadata snapshots
    world.start("nats-3")


@sim.test(cluster(prepare))
def test_server_catches_up_from_a_snapshot(world):
    world.check_workload(Settings(), Limits, faults=down_during_a_snapshot(world))
