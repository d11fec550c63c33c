"""A Redis Cluster of three masters with one replica each, and a client that waits for the replica."""

import socket

import redis
from hypothesis import strategies as st
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot

import simharness as sim

SETTINGS = (
    "cluster-enabled yes",
    "cluster-node-timeout 2000",
    "appendonly yes",
    "appendfsync always",
    "repl-diskless-sync-delay 0",
    st.sampled_from([None, "repl-backlog-size 16kb"]),
    st.sampled_from([None, "auto-aof-rewrite-min-size 1kb"]),
)
KEYS = ("b", "c", "a")  # one in each shard
_SLOTS_PER_SHARD = REDIS_CLUSTER_HASH_SLOTS // 3 + 1


def connect(host):
    """Return a client that does not retry."""
    return redis.Redis(host, decode_responses=True, socket_timeout=2, socket_connect_timeout=2, retry=None)


def cluster(host, *arguments):
    """Send a subcommand of CLUSTER."""
    return connect(host).execute_command("cluster", *arguments)


def _is_complete(name):
    shards = cluster(name, "slots")
    return "cluster_state:ok" in cluster(name, "info") and all(len(nodes) == 2 for _, _, *nodes in shards)


def _form_cluster(world):
    names = system.peers("redis")
    masters, replicas = names[:3], names[3:]
    for number, name in enumerate(masters):
        slots = range(REDIS_CLUSTER_HASH_SLOTS)[number * _SLOTS_PER_SHARD :][:_SLOTS_PER_SHARD]
        cluster(name, "addslots", *slots)
        cluster(name, "set-config-epoch", number + 1)
    for name in names[1:]:
        cluster(name, "meet", socket.gethostbyname(names[0]), 6379)
    for master, replica in zip(masters, replicas, strict=True):
        world.eventually(lambda master=master, replica=replica: cluster(replica, "replicate", cluster(master, "myid")))
    world.eventually(lambda: all(connect(name).info()["master_link_status"] == "up" for name in replicas))
    world.eventually(lambda: all(map(_is_complete, names)))


system = sim.system(redis=sim.redis(*SETTINGS, replicas=6), prepare=_form_cluster)


class SetClient:
    """Spreads a set over the shards, and asks its own member for their masters."""

    def __init__(self, member):
        self.member = connect(member)
        self.shard = KEYS[system.peers("redis").index(member) % len(KEYS)]
        self.masters = {}

    def master_of(self, key):
        if key not in self.masters:
            for first, last, (host, *_), *_ in self.member.execute_command("cluster", "slots"):
                if first <= key_slot(key.encode()) <= last:
                    self.masters[key] = connect(host) if host else self.member
        if key not in self.masters:
            raise ConnectionError(f"no master serves the key {key}")
        return self.masters[key]

    def add(self, value):
        key = KEYS[value % len(KEYS)]
        # WAIT covers only the writes of its own connection.
        _, replicas = self.master_of(key).pipeline(transaction=False).sadd(key, value).wait(1, 1000).execute()
        if replicas < 1:
            raise TimeoutError("the replica does not have the write")

    def read_all(self):
        return [int(value) for key in KEYS for value in self.master_of(key).smembers(key)]

    def status(self):
        info = self.member.info("replication")
        is_master = info["role"] == "master"
        return sim.workloads.Status(group=self.shard, is_leader=is_master, follows=info.get("master_host"))

    @sim.workloads.action
    def switchover(self):
        if self.status().is_leader:
            raise sim.workloads.Refused("only a replica can take over")
        self.member.execute_command("cluster", "failover")

    @sim.workloads.action
    def rewrite_log(self):
        self.member.bgrewriteaof()
