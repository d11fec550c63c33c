"""The test of `test_zookeeper.py`, with a status, changes of members and small snapshots."""

import re

from hypothesis import strategies as st
from test_zookeeper import JARS, ZooKeeper

import simharness as sim

FLAGS = "-Dzookeeper.snapCount=$SNAP_COUNT -Dzookeeper.skipACL=yes -XX:-UsePerfData -XX:TieredStopAtLevel=1"
START = f"java {FLAGS} -cp {JARS} org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg"
SETUP = (
    "mkdir data; echo ${PEER#zk-} > data/myid; printf 'reconfigEnabled=true\\nstandaloneEnabled=false\\n' >> zoo.cfg"
)


class Operator(ZooKeeper):
    def read(self, key):
        transaction = self.zk.transaction()  # unlike `sync`, it needs a quorum (ZOOKEEPER-1675)
        transaction.check(key, -1)
        transaction.commit()
        return super().read(key)

    def status(self):
        reply = re.search(r"Zxid: (\w+)\nMode: (\w+)", self.zk.command(b"srvr"))
        if reply is None:
            raise sim.workloads.Refused("it is not serving")
        epoch, count = divmod(int(reply[1], 16), 2**32)
        # A new leader reports the start of its epoch, which is no transaction that followers could reach.
        index = int(reply[1], 16) if count else None
        return sim.workloads.Status(
            is_leader=reply[2] == "leader", term=epoch if reply[2] == "leader" else None, index=index
        )

    def reconfigure(self, joining=None, leaving=None):
        self.zk.sync("/zookeeper/config")
        version = self.zk.get("/zookeeper/config")[0].decode().rpartition("version=")[2]
        self.zk.reconfig(joining, leaving, None, from_config=int(version, 16))  # a late request then has no effect

    def remove_member(self, member):
        self.reconfigure(leaving=member.removeprefix("zk-"))

    def add_member(self, member):
        self.reconfigure(joining=f"server.{member.removeprefix('zk-')}={member}:2888:3888:participant;2181")


servers = sim.service(
    START,
    replicas=3,
    ready="broadcast",
    files={"zoo.cfg": "zoo.cfg"},
    setup=SETUP,
    env={"SNAP_COUNT": st.sampled_from([100_000, 20, 2])},
    # A removed server deletes itself from its configuration. It then cannot start, until it gets the first one again.
    tolerate=["exit status 1: java.lang.RuntimeException: My id"],
    rejoin_env={},
)


@sim.test(sim.system(zk=servers))
def test_register(world):
    world.check_workload(sim.workloads.Register(keys=["/"]), Operator)
