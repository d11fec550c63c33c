import redis

import simharness as sim

SETTINGS = ("resolve-hostnames yes", "monitor main redis-1 6379 2", "down-after-milliseconds main 1000")
CONFIGURE = "touch sentinel.conf" + "".join(f"; echo sentinel {line} >> sentinel.conf" for line in SETTINGS)
SENTINEL = sim.service("redis-server sentinel.conf --sentinel", replicas=3, ready=26379, setup=CONFIGURE, after="redis")
FOLLOW = "touch redis-1.conf; echo replicaof redis-1 6379 > redis-2.conf"
SERVER = "redis-server $PEER.conf --protected-mode no --appendonly yes --repl-diskless-sync-delay 0"


class Redis:
    def __init__(self, member):
        self.member = redis.Redis(member)
        self.master = redis.Sentinel([("sentinel", 26379)]).master_for("main")

    def add(self, value):
        self.master.sadd("set", value)

    def read_all(self):
        return [int(value) for value in self.member.smembers("set")]

    def is_leader(self):
        return self.member.info("replication")["role"] == "master"


@sim.test(sim.system(redis=sim.service(SERVER, replicas=2, ready=6379, setup=FOLLOW), sentinel=SENTINEL))
def test_set(world):
    world.check_workload(sim.workloads.Set(), Redis, members="redis")
