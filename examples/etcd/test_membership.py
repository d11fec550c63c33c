import json
import time
from base64 import b64decode, b64encode
from urllib.request import urlopen

import simharness as sim

MEMBERS = ("etcd-1", "etcd-2", "etcd-3")


def call(member, path, **request):
    with urlopen(f"http://{member}:2379/v3/{path}", json.dumps(request).encode(), timeout=5) as response:
        return json.load(response)


def encode(value):
    return b64encode(str(value).encode()).decode()


class Client:
    def __init__(self, member):
        self.member = member

    def read(self, key):
        found = call(self.member, "kv/range", key=encode(key)).get("kvs")
        return int(b64decode(found[0]["value"])) if found else None

    def write(self, key, value):
        call(self.member, "kv/put", key=encode(key), value=encode(value))


def etcd_command(name, members):
    """Start a member. If the file `wipe` exists, delete the member's data first, and join the existing cluster."""
    cluster = ",".join(f"{member}=http://{member}:2380" for member in members)
    return (
        "if [ -e wipe ]; then rm -rf data; mv wipe wiped; fi; "
        "if [ -e wiped ]; then state=existing; else state=new; fi; "
        f"exec etcd --name={name} --data-dir=data --initial-cluster={cluster} --initial-cluster-state=$state "
        f"--listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://{name}:2379 "
        f"--listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://{name}:2380"
    )


def set_membership(asked, member, *, is_member):
    """Add or remove a member. A request that times out may still take effect, so look at the cluster first."""
    url = f"http://{member}:2380"
    ids = [entry["ID"] for entry in call(asked, "cluster/member/list")["members"] if url in entry["peerURLs"]]
    if is_member and not ids:
        call(asked, "cluster/member/add", peerURLs=[url])
    elif ids and not is_member:
        call(asked, "cluster/member/remove", ID=ids[0])


class ReplaceMember(sim.fault.ServiceFault, frozen=True):
    """Remove a member from the cluster, wipe its disk, and add it back."""

    absent_seconds: int
    drawn_from = {"absent_seconds": (0, 1, 5)}

    def apply(self, world):
        other = next(member for member in MEMBERS if member != self.peer)
        world.retry(world.run, "request_wipe", replica=self.peer)
        world.kill(self.peer)
        world.retry(set_membership, other, self.peer, is_member=False)
        time.sleep(self.absent_seconds)
        world.retry(set_membership, other, self.peer, is_member=True)
        world.start(self.peer)


etcd = sim.service(
    etcd_command,
    replicas=3,
    commands={"request_wipe": "touch wipe"},
    ready=lambda member: call(member, "kv/range", key=encode("ready")),
    executable=True,
    file_faults=False,
)


@sim.test(sim.system(etcd=etcd))
def test_a_register_survives_new_members(world):
    world.check_workload(sim.workloads.Register(), Client, faults=world.faults(ReplaceMember))
