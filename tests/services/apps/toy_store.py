"""A server for all six workloads, and its clients. It replays its log after a restart.

Run it as `python -m tests.services.apps.toy_store [BUG]`. With the planted bug `forgets`, it does not read its log.
"""

import asyncio
import json
import socket
import sys
import time
from pathlib import Path

PORT = 7000
LEASE_SECONDS = 3


class Store:
    def __init__(self):
        self.now = 0
        self.registers = {}
        self.values = []
        self.visible_at = {}
        self.token = 0
        self.locked_until = 0
        self.lists = {}

    def read(self, key):
        return self.registers.get(key)

    def write(self, key, value):
        self.registers[key] = value

    def cas(self, key, expected, new):
        matches = self.read(key) == expected
        if matches:
            self.write(key, new)
        return matches

    def add(self, value):
        self.values.append(value)

    def read_all(self):
        return self.values

    def watch(self, after):
        return list(enumerate(self.values, 1))[after or 0 :]

    def enqueue(self, value):
        self.visible_at[value] = 0

    def dequeue(self):
        for value, visible_at in self.visible_at.items():
            if visible_at <= self.now:
                self.visible_at[value] = self.now + LEASE_SECONDS
                return value
        return None

    def ack(self, value):
        self.visible_at.pop(value, None)

    def acquire(self):
        if self.now < self.locked_until:
            return None
        self.locked_until = self.now + LEASE_SECONDS
        self.token += 1
        return self.token

    def next_token(self):
        self.token += 1
        return self.token

    def release(self, token):
        if token == self.token:
            self.locked_until = 0

    def transaction(self, steps):
        results = []
        for call, key, value in steps:
            elements = self.lists.setdefault(key, [])
            results.append(list(elements) if call == "read" else elements.append(value))
        return results

    def apply(self, now, request):
        self.now = now
        call, *arguments = request
        return getattr(self, call)(*arguments)


def serve(bugs):
    store = Store()
    log = Path("log")
    if log.exists() and "forgets" not in bugs:
        for line in log.read_text().splitlines():
            store.apply(*json.loads(line))
    network = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    network.bind(("", PORT))
    print("ready", flush=True)
    with log.open("ab", buffering=0) as file:
        while True:
            data, sender = network.recvfrom(10_000)
            entry = [time.time(), json.loads(data)]
            file.write(json.dumps(entry).encode() + b"\n")
            network.sendto(json.dumps(store.apply(*entry)).encode(), sender)


class Client:
    """It has no timeout of its own, so a lost datagram blocks it for ever."""

    def __init__(self, member):
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.connect((member, PORT))

    def ask(self, *request):
        self.socket.send(json.dumps(request).encode())
        return json.loads(self.socket.recv(60_000))

    def close(self):
        self.socket.close()

    def read(self, key):
        return self.ask("read", key)

    def write(self, key, value):
        self.ask("write", key, value)

    def cas(self, key, expected, new):
        return self.ask("cas", key, expected, new)

    def add(self, value):
        self.ask("add", value)

    publish = add

    def read_all(self):
        return self.ask("read_all")

    def watch(self, after):
        return self.ask("watch", after)

    def enqueue(self, value):
        self.ask("enqueue", value)

    def dequeue(self):
        return self.ask("dequeue")

    def ack(self, value):
        self.ask("ack", value)

    def acquire(self):
        self.token = self.ask("acquire")
        return self.token

    def next_token(self):
        return self.ask("next_token")

    def release(self):
        self.ask("release", self.token)

    def transaction(self, steps):
        return self.ask("transaction", steps)


class AsyncClient:
    first_loop = None

    def __init__(self, member):
        self.loop = asyncio.get_running_loop()
        AsyncClient.first_loop = AsyncClient.first_loop or self.loop
        assert self.loop is self.first_loop, "gRPC needs one loop that stays open"
        self.member = member

    async def connect(self):
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.setblocking(False)
        await self.loop.sock_connect(self.socket, (self.member, PORT))

    async def ask(self, *request):
        await self.loop.sock_sendall(self.socket, json.dumps(request).encode())
        return json.loads(await self.loop.sock_recv(self.socket, 60_000))

    async def close(self):
        self.socket.close()

    async def read(self, key):
        return await self.ask("read", key)

    async def write(self, key, value):
        await self.ask("write", key, value)


if __name__ == "__main__":
    serve(sys.argv[1:])
