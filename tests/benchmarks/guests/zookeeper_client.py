"""A client of ZooKeeper that reads or writes one node about three times a second."""

import logging
import os
import random
import time

from kazoo.client import KazooClient

log = logging.getLogger(__name__)


def main() -> None:
    members = [peer for peer in os.environ["PEERS"].split(",") if peer.startswith("zk")]
    client = KazooClient(",".join(members))
    client.start(timeout=60)
    client.ensure_path("/key")
    while True:
        time.sleep(random.uniform(0.1, 0.5))
        if random.choice(["read", "write"]) == "read":
            client.get("/key")
        else:
            client.set("/key", random.randbytes(6))
        log.info({"kind": "Operation", "type": "ok"})
