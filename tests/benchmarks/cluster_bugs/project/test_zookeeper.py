from kazoo.client import KazooClient

import simharness as sim

SERVER = "java -XX:TieredStopAtLevel=1 -cp /usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar"
START = (
    f"mkdir -p data; echo ${{PEER#zk-}} > data/myid; {SERVER} org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg"
)


class ZooKeeper:
    def __init__(self, member):
        self.zk = KazooClient(member, timeout=30)
        self.zk.start()
        self.zk.ensure_path("/x")

    def read(self, key):
        self.zk.sync(key)
        return int(self.zk.get(key)[0] or 0) or None

    def write(self, key, value):
        self.zk.set(key, b"%d" % value)

    def is_leader(self):
        return "Mode: leader" in self.zk.command(b"srvr")

    def close(self):
        self.zk.stop()


@sim.test(sim.system(zk=sim.service(START, replicas=3, ready=2181, files={"zoo.cfg": "zoo.cfg"})))
def test_register(world):
    world.check_workload(sim.workloads.Register(keys=["/x"]), ZooKeeper)
