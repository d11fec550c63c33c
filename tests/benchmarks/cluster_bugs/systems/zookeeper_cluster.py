"""An ensemble of three servers of Debian's ZooKeeper, and a client."""

from kazoo.client import KazooClient

import simharness as sim

_JARS = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar"
_JAVA = f"java -XX:-UsePerfData -XX:TieredStopAtLevel=1 -cp {_JARS}"
_MAIN = "org.apache.zookeeper.server.quorum.QuorumPeerMain"


def ensemble(*properties):
    """Describe the system. `properties` are Java's, such as `zookeeper.forceSync=yes`."""
    # There is no `power_loss`: ZooKeeper does not sync all its files, so it often cannot start after a power cut.
    flags = "".join(f" -D{each}" for each in properties)
    zk = sim.service(
        f"mkdir -p data; echo ${{PEER#zk-}} > data/myid; exec {_JAVA}{flags} {_MAIN} zoo.cfg",
        replicas=3,
        ready="broadcast",
        files={"zoo.cfg": "zookeeper.cfg"},
    )
    return sim.system(zk=zk)


_sessions = {}


def session(member):
    """Return a session that outlives the timeout of a call, as in production."""
    if member not in _sessions:
        zk = KazooClient(member, timeout=30, connection_retry={"max_tries": -1, "max_delay": 1})
        zk.start()
        _sessions[member] = zk
    return _sessions[member]


class SetClient:
    """Keeps each element in a node of its own."""

    def __init__(self, member):
        self.zk = session(member)

    def add(self, value):
        self.zk.create(f"/set/{value}", makepath=True)

    def read_all(self):
        self.zk.sync("/set")
        return [int(name) for name in self.zk.get_children("/set")]

    def is_leader(self):
        return "Mode: leader" in self.zk.command(b"srvr")
