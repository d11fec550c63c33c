from functools import cache

from kazoo.client import KazooClient

import simharness as sim

JARS = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar"
JAVA = f"java -XX:-UsePerfData -XX:TieredStopAtLevel=1 -cp {JARS} org.apache.zookeeper.server.quorum.QuorumPeerMain"
START = f"mkdir -p data; echo ${{PEER#zk-}} > data/myid; {JAVA} zoo.cfg"


@cache  # a session outlives the timeout of a call, as in production
def session(member):
    zk = KazooClient(member, timeout=30, connection_retry={"max_tries": -1, "max_delay": 1})
    zk.start()
    return zk


class ZooKeeper:
    def __init__(self, member):
        self.zk = session(member)

    def read(self, key):
        self.zk.sync(key)
        return int(self.zk.get(key)[0] or 0) or None

    def write(self, key, value):
        self.zk.set(key, b"%d" % value)

    def is_leader(self):
        return "Mode: leader" in self.zk.command(b"srvr")


@sim.test(sim.system(zk=sim.service(START, replicas=3, ready="broadcast", files={"zoo.cfg": "zoo.cfg"})))
def test_register(world):
    world.check_workload(sim.workloads.Register(keys=["/"]), ZooKeeper)
