import redis
from hypothesis import strategies as st

import simharness as sim

system = sim.system(
    cache=sim.redis("appendonly yes", "appendfsync always", setup="valkey-cli sadd orders -1", server="valkey-server")
)


@sim.test(system, count=st.integers(1, 5))
def test_acknowledged_members_stay(world, count):
    client = redis.Redis("cache", socket_timeout=2)
    assert client.info()["server_name"] == "valkey"
    with world.faults():
        world.concurrently(lambda number: world.retry(client.sadd, "orders", number), range(count))
    assert sorted(map(int, world.retry(client.smembers, "orders"))) == list(range(-1, count))
