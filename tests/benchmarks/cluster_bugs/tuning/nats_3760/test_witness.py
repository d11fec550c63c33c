import json
import time
from contextlib import contextmanager
from urllib.request import urlopen

from nats_cluster import MONITORING_PORT, cluster
from test_bug import Consumers, prepare

import simharness as sim


def metadata_leader():
    with urlopen(f"http://nats-3:{MONITORING_PORT}/jsz", timeout=2) as response:
        return json.load(response).get("meta_cluster", {}).get("leader")


@contextmanager
def lead_after_a_snapshot(world):
    world.kill("nats-3")
    yield
    time.sleep(120)  # the interval between metadata snapshots
    world.start("nats-3")
    time.sleep(5)
    while (leader := world.eventually(metadata_leader)) != "nats-3":
        world.pause(leader, seconds=10)
        time.sleep(15)


@sim.test(cluster(prepare, timeout_seconds=400))
def test_server_catches_up_from_a_snapshot(world):
    world.check_workload(sim.workloads.Set(), Consumers, faults=lead_after_a_snapshot(world))
