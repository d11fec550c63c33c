"""ZooKeeper on a default JVM can be snapshotted. The JVM keeps a lock on its `hsperfdata` file through a mapping."""

from pathlib import Path
from typing import Any

import pytest

from simharness.support.errors import UnavailableError
from tests.processes.executable.support import needs, python, run, shell
from tests.processes.executable.test_branches import branched
from tests.processes.running import S

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("java", packages=("kazoo",))]
MEMBERS = ("zk-1", "zk-2", "zk-3")
JARS = ("/usr/share/java/zookeeper.jar", "/usr/share/java/slf4j-simple.jar")
CONFIG = (
    *("tickTime=500", "initLimit=10", "syncLimit=4", "dataDir=data", "clientPort=2181", "admin.enableServer=false"),
    *[f"server.{name[-1]}={name}:2888:3888" for name in MEMBERS],
)
CLIENT = """
import time
from kazoo.client import KazooClient

time.sleep(5)
writer, reader = KazooClient("zk-1"), KazooClient("zk-3")
writer.start()
reader.start()
writer.create("/x", b"written")
reader.sync("/x")
print(reader.get("/x")[0].decode(), flush=True)
"""


def member(name: str) -> dict[str, Any]:
    java = f"java -cp {':'.join(JARS)} org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg"
    return shell(f"mkdir data; echo {name[-1]} > data/myid; printf '%s\\n' {' '.join(CONFIG)} > zoo.cfg; exec {java}")


def test_a_branch_gives_the_digest_of_a_cold_run() -> None:
    if not all(Path(jar).exists() for jar in JARS):
        raise UnavailableError("needs the package zookeeper")
    peers = {name: member(name) for name in MEMBERS} | {"a": python("-c", CLIENT)}
    cold = run(peers, seconds=8)
    assert (cold.printed(), cold.failures()) == (["written"], [])
    copied, connection = branched(peers, 3 * S, 4 * S, seconds=8)
    assert (connection.refusals, len(connection.snapshots), copied.digest) == ([], 2, cold.digest)
