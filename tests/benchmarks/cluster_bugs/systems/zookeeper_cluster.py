"""An ensemble of three servers of Debian's ZooKeeper, and a client."""

import re

from hypothesis import strategies as st
from kazoo.client import KazooClient

import simharness as sim

_JARS = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar"
_JAVA = f"java -Dzookeeper.snapCount=$SNAP_COUNT -XX:-UsePerfData -XX:TieredStopAtLevel=1 -cp {_JARS}"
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
        env={"SNAP_COUNT": st.sampled_from([100_000, 20, 2])},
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

    def delete(self, value):
        self.zk.delete(f"/set/{value}")

    def status(self):
        reply = re.search(r"Zxid: (\w+)\nMode: (\w+)", self.zk.command(b"srvr"))
        if reply is None:
            raise sim.workloads.Refused("it is not serving")
        zxid = int(reply[1], 16)
        epoch, count = divmod(zxid, 2**32)
        is_leader = reply[2] == "leader"
        # A new leader reports the start of its epoch, which is no transaction that followers could reach.
        return sim.workloads.Status(
            is_leader=is_leader, term=epoch if is_leader else None, index=zxid if count else None
        )
