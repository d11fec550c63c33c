"""A Redis Cluster whose first shard has two replicas. Two more masters give the cluster its quorum."""

import socket

import pytest
import redis
from hypothesis import strategies as st

import simharness as sim

SHARDS = {"redis-1": "a", "redis-2": "a", "redis-3": "a", "redis-4": "b", "redis-5": "c"}
SLOTS = {"redis-1": (0, 5460), "redis-4": (5461, 10922), "redis-5": (10923, 16383)}
KEY = "b"  # slot 3300


def connect(host):
    return redis.Redis(host, decode_responses=True, socket_timeout=2, socket_connect_timeout=2, retry=None, protocol=2)


def cluster(host, *arguments):
    return connect(host).execute_command("cluster", *arguments)


def form_cluster(world):
    for epoch, (master, slots) in enumerate(SLOTS.items(), 1):
        cluster(master, "addslotsrange", *slots)
        cluster(master, "set-config-epoch", epoch)
    for member in SHARDS:
        cluster(member, "meet", socket.gethostbyname("redis-1"), 6379)
    for replica in ("redis-2", "redis-3"):
        world.eventually(lambda replica=replica: cluster(replica, "replicate", cluster("redis-1", "myid")))
        world.eventually(lambda replica=replica: connect(replica).info()["master_link_status"] == "up")
    world.eventually(lambda: all(cluster(member, "nodes").count("slave") == 2 for member in SHARDS))


class Redis:
    def __init__(self, member):
        self.member = member
        self.redis = self.master = connect(member)

    def at_master(self, *command):
        try:
            return self.master.execute_command(*command)
        except redis.exceptions.MovedError as moved:
            self.master = connect(moved.host)
            return self.master.execute_command(*command)

    def add(self, value):
        self.at_master("sadd", KEY, value)
        if self.master.wait(2, 1000) < 2:
            raise TimeoutError("a replica lacks the write")

    def read_all(self):
        return [int(value) for value in self.at_master("smembers", KEY)]

    def status(self):
        info = self.redis.info("replication")
        is_master = info["role"] == "master"
        return sim.workloads.Status(group=SHARDS[self.member], is_leader=is_master, follows=info.get("master_host"))

    @sim.workloads.action
    def switchover(self):
        if self.status().is_leader:
            raise sim.workloads.Refused("only a replica can take over")
        self.redis.execute_command("cluster", "failover")

    @sim.workloads.action
    def rewrite_log(self):
        self.redis.bgrewriteaof()


servers = sim.redis(
    *("cluster-enabled yes", "cluster-node-timeout 2000", "cluster-allow-replica-migration no"),
    *("appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"),
    st.sampled_from([None, "repl-backlog-size 16kb"]),
    st.sampled_from([None, "auto-aof-rewrite-min-size 1kb"]),
    replicas=5,
)


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="in group a do not agree on a leader"),
    strict=False,
    reason="findings/replica_follows_replica",
)
@sim.test(sim.system(redis=servers, prepare=form_cluster))
def test_set(world):
    """The replicas follow the winner of a failover: https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/"""
    world.check_workload(sim.workloads.Set(), Redis)
