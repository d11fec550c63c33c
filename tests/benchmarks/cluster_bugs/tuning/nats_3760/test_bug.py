import json

from nats.js.errors import APIError
from nats_cluster import Member, cluster, create_streams

import simharness as sim


class Consumers(Member):
    """Each element is a durable consumer of one stream."""

    async def add(self, value):
        await self.jetstream.add_consumer("orders", durable_name=str(value), num_replicas=1)

    async def read_all(self):
        reply = json.loads((await self.connection.request("$JS.API.CONSUMER.NAMES.orders", timeout=2)).data)
        if "error" in reply:
            raise APIError.from_error(reply["error"])
        return [int(name) for name in reply["consumers"] or []]


async def prepare(world):
    await create_streams(world, ["orders"])


@sim.test(cluster(prepare))
def test_consumers_are_kept(world):
    world.check_workload(sim.workloads.Set(), Consumers)
