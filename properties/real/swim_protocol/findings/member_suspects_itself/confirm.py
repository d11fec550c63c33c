"""Run three real members on localhost, and drop some packets of one. No simulator is involved."""

import asyncio
import socket
from contextlib import AsyncExitStack

from swimprotocol.members import Members
from swimprotocol.packet import Gossip
from swimprotocol.status import Status
from swimprotocol.udp import UdpConfig, UdpTransport
from swimprotocol.worker import Worker

muted = set()
gets_no_gossip = set()
rumour_sent = asyncio.Event()
suspicions = []


class LossyWorker(Worker):
    async def _send(self, target, packet):
        is_gossip = isinstance(packet, Gossip)
        if self.members.local.name in muted or (is_gossip and target.name in gets_no_gossip):
            return
        await super()._send(target, packet)
        if is_gossip and packet.name == target.name and target.name in muted and packet.status == Status.SUSPECT:
            rumour_sent.set()


def note_suspicion(member):
    if member.status != Status.ONLINE:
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
            worker = LossyWorker(config, members)
            await stack.enter_async_context(UdpTransport(config, worker))
            await stack.enter_async_context(worker)
        victim = members.local

        await asyncio.sleep(10)
        print(f"control: {len(suspicions)} suspicions")
        assert not suspicions

        muted.add(victim.name)
        await asyncio.wait_for(rumour_sent.wait(), 60)
        muted.clear()
        # Gossip goes to random members, so in a larger cluster this gap also occurs by chance.
        gets_no_gossip.add(victim.name)
        await asyncio.sleep(6)
        gets_no_gossip.clear()

        await asyncio.sleep(30)
        print(f"after 30 s without loss, the member holds itself {victim.status.name}")
        assert victim.status != Status.ONLINE


asyncio.run(main())
