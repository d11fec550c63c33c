"""A Redis master with two replicas, three Sentinels, and a client that waits for the replicas."""

import random

import redis

import simharness as sim

SERVER_SETTINGS = (
    "protected-mode no",
    "appendonly yes",
    "appendfsync always",
    "min-replicas-to-write 1",
    "repl-diskless-sync-delay 0",
)
SENTINEL_SETTINGS = (
    "resolve-hostnames yes",
    "monitor main redis-1 6379 2",
    "down-after-milliseconds main 1000",
    "failover-timeout main 5000",
)


def connect(host, port=6379):
    """Return a client that does not retry."""
    return redis.Redis(host, port, decode_responses=True, socket_timeout=2, socket_connect_timeout=2, retry=None)


def _append(file, lines):
    return "; ".join(f"echo {line} >> {file}" for line in lines)


def _is_monitored(sentinel):
    master = connect(sentinel, 26379).sentinel_master("main")
    return master["num-slaves"] == 2 and master["num-other-sentinels"] == 2


def _wait_for_discovery(world):
    world.eventually(lambda: all(map(_is_monitored, system.peers("sentinel"))))


# Sentinel saves each change of roles in these files, so they are written only once.
_CONFIGURE_SERVER = (
    _append("redis.conf", SERVER_SETTINGS) + "; [ $PEER = redis-1 ] || echo replicaof redis-1 6379 >> redis.conf"
)
_CONFIGURE_SENTINEL = _append("sentinel.conf", (f"sentinel {line}" for line in SENTINEL_SETTINGS))

system = sim.system(
    redis=sim.service("redis-server redis.conf", replicas=3, ready=6379, setup=_CONFIGURE_SERVER),
    sentinel=sim.service(
        "redis-server sentinel.conf --sentinel --protected-mode no",
        replicas=3,
        ready=26379,
        setup=_CONFIGURE_SENTINEL,
        after="redis",
    ),
    prepare=_wait_for_discovery,
)


class SetClient:
    """Writes to the master that the Sentinels name, and reads from its own member."""

    # A failover can lose a write that some replica does not have.
    replicas_to_wait_for = 2

    def __init__(self, member):
        self.member = connect(member)
        addresses = [(name, 26379) for name in system.peers("sentinel")]
        options = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5, "retry": None}
        self.sentinels = redis.Sentinel(addresses, sentinel_kwargs=options)
        self.master = None

    def add(self, value):
        self.master = self.master or connect(*self.sentinels.discover_master("main"))
        # WAIT covers only the writes of its own connection.
        pipeline = self.master.pipeline(transaction=False)
        _, replicas = pipeline.sadd("set", value).wait(self.replicas_to_wait_for, 1000).execute()
        if replicas < self.replicas_to_wait_for:
            raise TimeoutError(f"only {replicas} replicas have the write")

    def read_all(self):
        return [int(value) for value in self.member.smembers("set")]

    def status(self):
        info = self.member.info("replication")
        return sim.workloads.Status(is_leader=info["role"] == "master", follows=info.get("master_host"))

    @sim.workloads.action
    def switchover(self):
        try:
            connect(random.choice(system.peers("sentinel")), 26379).sentinel_failover("main")
        except redis.ResponseError as error:
            raise sim.workloads.Refused(str(error)) from error

    @sim.workloads.action
    def rewrite_log(self):
        self.member.bgrewriteaof()
