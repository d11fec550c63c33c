"""A small SWIM whose messages are QUIC datagrams between iroh endpoints.

Each message carries the sender's whole *view*, which holds an incarnation number and a state for each member.
"""

import asyncio
import json
import os
import random
import socket
from contextlib import suppress

import iroh

ALPN = b"swim/0"
PORT = 7946
PERIOD_S = 1
PING_TIMEOUT_S = 0.3
DIAL_TIMEOUT_S = 2
SUSPICION_TIMEOUT_S = 8
RANK = {"Alive": 0, "Suspect": 1, "Dead": 2}
ME = os.environ["PEER"]
OTHERS = [peer for peer in os.environ["PEERS"].split(",") if peer != ME]


def record(kind, **fields):
    print(json.dumps({"kind": kind, **fields}), flush=True)


def secret_key(peer):
    """Derive the key from the name, so that the members need no discovery service. Only a test may do this."""
    return peer.encode().ljust(32, b".")


class Transport:
    """Sends datagrams on the newest connection to a peer, whichever side has dialled it."""

    def __init__(self, endpoint, tasks, on_message):
        self.endpoint = endpoint
        self.tasks = tasks
        self.on_message = on_message
        self.newest = {}
        self.dialled = {}

    def send(self, peer, message):
        if peer in self.newest:
            with suppress(iroh.IrohError):  # the connection is closed, so the message is lost
                self.newest[peer].send_datagram(json.dumps(message).encode())

    async def dial(self, peer):
        endpoint_id = iroh.SecretKey.from_bytes(secret_key(peer)).public()
        address = iroh.EndpointAddr(endpoint_id, None, [f"{socket.gethostbyname(peer)}:{PORT}"])
        with suppress(iroh.IrohError, TimeoutError):
            connection = await asyncio.wait_for(self.endpoint.connect(address, ALPN), DIAL_TIMEOUT_S)
            if peer in self.dialled:
                self.dialled[peer].close(0, b"replaced")
            self.dialled[peer] = connection
            await self.receive(connection)

    async def listen(self):
        while incoming := await self.endpoint.accept_next():
            self.tasks.create_task(self.accept(incoming))

    async def accept(self, incoming):
        with suppress(iroh.IrohError):
            handshake = await incoming.accept()
            await self.receive(await handshake.connect())

    async def receive(self, connection):
        peer = next(
            peer for peer in OTHERS if iroh.SecretKey.from_bytes(secret_key(peer)).public() == connection.remote_id()
        )
        self.newest[peer] = connection
        while True:
            self.on_message(peer, **json.loads(await connection.read_datagram()))


class Member:
    def __init__(self, endpoint, tasks):
        self.tasks = tasks
        self.transport = Transport(endpoint, tasks, self.on_message)
        self.view = {}
        self.probe_id = 0
        self.acked_id = 0

    async def run(self):
        self.set_state(ME, 0, "Alive")
        self.tasks.create_task(self.transport.listen())
        for peer in OTHERS:
            self.set_state(peer, 0, "Alive")
            self.tasks.create_task(self.transport.dial(peer))
        await asyncio.sleep(PERIOD_S * (1 + random.random()))
        while True:
            # Dead members are probed too, so that the sides of a partition meet again.
            for target in random.sample(OTHERS, len(OTHERS)):
                await self.probe(target)

    async def probe(self, target):
        incarnation, _ = self.view[target]
        self.probe_id += 1
        probe = {"origin": ME, "target": target, "id": self.probe_id}
        self.send(target, "ping", probe)
        await asyncio.sleep(PING_TIMEOUT_S)
        if self.acked_id != self.probe_id:
            # QUIC backs off during an outage, and is slow to notice a restart. A new connection works at once.
            self.tasks.create_task(self.transport.dial(target))
            for relay in OTHERS:
                if relay != target:
                    self.send(relay, "ping", probe)
        await asyncio.sleep(PERIOD_S - PING_TIMEOUT_S)
        if self.acked_id == self.probe_id:
            record("SwimProbeAcked", target=target)
        else:
            record("SwimProbeTimedOut", target=target)
            self.update(target, incarnation, "Suspect")

    def send(self, peer, kind, probe):
        self.transport.send(peer, {"kind": kind, "probe": probe, "view": self.view})

    def on_message(self, sender, kind, probe, view):
        for peer, (incarnation, state) in view.items():
            self.update(peer, incarnation, state)
        if kind == "ping" and probe["target"] == ME:
            self.send(sender, "ack", probe)
        elif kind == "ping":
            self.send(probe["target"], "ping", probe)
        elif probe["origin"] != ME:
            self.send(probe["origin"], "ack", probe)
        elif probe["id"] == self.probe_id:
            self.acked_id = self.probe_id

    def update(self, peer, incarnation, state):
        known_incarnation, known_state = self.view[peer]
        if (incarnation, RANK[state]) <= (known_incarnation, RANK[known_state]):
            return
        if peer == ME:
            self.set_state(ME, incarnation + 1, "Alive")  # refute the rumour
        else:
            self.set_state(peer, incarnation, state)

    def set_state(self, peer, incarnation, state):
        self.view[peer] = (incarnation, state)
        if peer == ME:
            record("SwimIncarnationBumped", to=incarnation)
        else:
            record("SwimTransition", peer=peer, to=state)
        if state == "Suspect":
            asyncio.get_running_loop().call_later(SUSPICION_TIMEOUT_S, self.update, peer, incarnation, "Dead")


async def main():
    iroh.iroh_ffi.uniffi_set_event_loop(asyncio.get_running_loop())
    options = iroh.EndpointOptions(
        preset=iroh.preset_minimal(), bind_addr=f"0.0.0.0:{PORT}", secret_key=secret_key(ME), alpns=[ALPN]
    )
    endpoint = await iroh.Endpoint.bind(options)
    async with asyncio.TaskGroup() as tasks:
        await Member(endpoint, tasks).run()


asyncio.run(main())
