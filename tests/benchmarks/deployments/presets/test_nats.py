import nats
from hypothesis import strategies as st

import simharness as sim


async def with_stream(action):
    client = await nats.connect("nats://bus", allow_reconnect=False)
    try:
        return await action(client.jetstream(timeout=2))
    finally:
        await client.close()


async def create_stream(world):
    await world.retry(with_stream, lambda stream: stream.add_stream(name="orders", num_replicas=3))


system = sim.system(bus=sim.nats("--jetstream", replicas=3), prepare=create_stream)


@sim.test(system, count=st.integers(1, 5))
async def test_acknowledged_messages_stay(world, count):
    async def publish(number):
        await world.retry(with_stream, lambda stream: stream.publish("orders", headers={"Nats-Msg-Id": str(number)}))

    async def all_are_stored(stream):
        info = await stream.stream_info("orders")
        if not info.cluster.leader:  # during an election, any replica answers with its own state
            raise ConnectionError("the stream has no leader")
        assert (info.state.messages, len(info.cluster.replicas)) == (count, 2)

    async with world.faults():
        await world.concurrently(publish, range(count))
    await world.retry(with_stream, all_are_stored)
