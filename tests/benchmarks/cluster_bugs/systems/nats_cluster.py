"""A JetStream cluster of three servers, and the base class of its clients."""

import asyncio
import json
from urllib.request import urlopen

import nats

import simharness as sim

MONITORING_PORT = 8222


def cluster(prepare, **options):
    servers = sim.nats("--jetstream", f"--http_port={MONITORING_PORT}", replicas=3)
    return sim.system(nats=servers, prepare=prepare, **options)


class Member:
    def __init__(self, member):
        self.member = member

    async def connect(self):
        self.connection = await nats.connect(f"nats://{self.member}", allow_reconnect=False)
        self.jetstream = self.connection.jetstream(timeout=2)

    async def close(self):
        await self.connection.close()

    async def monitor(self, query=""):
        """Return this server's own view of JetStream."""
        return await asyncio.to_thread(_get_json, f"http://{self.member}:{MONITORING_PORT}/jsz?{query}")

    async def is_leader(self):
        """Return whether this server leads the group that manages streams and consumers."""
        return (await self.monitor()).get("meta_cluster", {}).get("leader") == self.member


async def create_streams(world, names):
    client = Member("nats-1")
    await client.connect()
    for name in names:
        await world.retry(client.jetstream.add_stream, name=name, num_replicas=3)
    await client.close()


def _get_json(url):
    with urlopen(url, timeout=2) as response:
        return json.load(response)
