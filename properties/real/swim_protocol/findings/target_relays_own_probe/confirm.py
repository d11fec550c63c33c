"""Run three real members on localhost, and drop the packets between two of them. No simulator is involved."""

import asyncio
import socket
from contextlib import AsyncExitStack

from swimprotocol.members import Members
from swimprotocol.packet import PingReq
from swimprotocol.status import Status
from swimprotocol.udp import UdpConfig, UdpTransport
from swimprotocol.worker import Worker

cut_link = set()
suspicions = []
misdirected_probes = []


class WorkerWithCutLink(Worker):
    async def _send(self, target, packet):
        if isinstance(packet, PingReq) and packet.target == target.name:
            misdirected_probes.append(packet)
        if {self.members.local.name, target.name} != cut_link:
            await super()._send(target, packet)


def note_suspicion(member):
    if member.status == Status.SUSPECT:
        suspicions.append(member.name)


def free_address():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


async def main():
    names = [free_address() for _ in range(3)]
    async with AsyncExitStack() as stack:
        for name in names:
            config = UdpConfig(secret="test", local_name=name, peers=[peer for peer in names if peer != name])
            members = Members(config)
            members.listener.notify = note_suspicion
            worker = WorkerWithCutLink(config, members)
            await stack.enter_async_context(UdpTransport(config, worker))
            await stack.enter_async_context(worker)

        await asyncio.sleep(10)
        print(f"control: {len(suspicions)} suspicions")
        assert not suspicions

        cut_link.update(names[:2])
        await asyncio.sleep(30)
        print(f"one cut link: {len(suspicions)} suspicions, {len(misdirected_probes)} ping-reqs sent to their target")
        assert suspicions
        assert misdirected_probes


asyncio.run(main())
