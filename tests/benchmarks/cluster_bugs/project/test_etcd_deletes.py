"""The test of `test_etcd.py` with deletions, and a test of etcd's watch."""

import json
from base64 import b64decode, b64encode
from urllib.request import urlopen

from test_etcd import Etcd

import simharness as sim


class Deleting(Etcd):
    def delete(self, key):
        self.etcd.delete(key)


@sim.test(sim.system(etcd=sim.etcd(replicas=3, power_loss=True)))
def test_register(world):
    world.check_workload(sim.workloads.Register(), Deleting)


@sim.test(sim.system(etcd=sim.etcd(power_loss=True)))
def test_register_of_one_member(world):
    world.check_workload(sim.workloads.Register(), Deleting)


class Watcher(Etcd):
    def publish(self, value):
        self.etcd.put(f"events/{value}", "")

    def delete(self, value):
        self.etcd.delete(f"events/{value}")

    def watch(self, after):
        keys = {"key": b64encode(b"events/").decode(), "range_end": b64encode(b"events0").decode()}
        request = {"create_request": keys | {"start_revision": (after or 0) + 1}}
        with urlopen(self.etcd.get_url("/watch"), json.dumps(request).encode(), timeout=0.5) as stream:
            stream.readline()  # the confirmation
            try:
                result = json.loads(stream.readline()).get("result", {})
            except TimeoutError:
                return []
        if "compact_revision" in result:
            return [(int(result["compact_revision"]) - 1, None)]
        return [position_and_value(event) for event in result.get("events", ())]


def position_and_value(event):
    value = int(b64decode(event["kv"]["key"]).removeprefix(b"events/"))
    return int(event["kv"]["mod_revision"]), -value if event.get("type") == "DELETE" else value


@sim.test(sim.system(etcd=sim.etcd(replicas=3, power_loss=True)))
def test_watch(world):
    world.check_workload(sim.workloads.Watch(compaction=True), Watcher)
