"""One member with the default settings. It prints each change of its view as an event."""

import asyncio
import json
import os

from swimprotocol.members import Members
from swimprotocol.udp import UdpConfig, UdpTransport
from swimprotocol.worker import Worker

STATES = {"ONLINE": "Alive", "SUSPECT": "Suspect", "OFFLINE": "Dead"}


def report(member):
    print(json.dumps({"kind": "SwimTransition", "peer": member.name.split(":")[0], "to": STATES[member.status.name]}))


async def run():
    name = os.environ["PEER"]
    peers = [f"{peer}:2001" for peer in os.environ["PEERS"].split(",") if peer != name]
    config = UdpConfig(secret="test", local_name=f"{name}:2001", peers=peers)
    members = Members(config)
    members.listener.notify = report
    worker = Worker(config, members)
    async with UdpTransport(config, worker), worker as task:
        await task


def main():
    asyncio.run(run())
