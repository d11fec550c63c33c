"""Workloads on presets, whose clients have no status and no action. `test_operators.py` runs them."""

import json
import time
from base64 import b64decode, b64encode
from contextlib import contextmanager
from urllib.request import urlopen

import simharness as sim


@contextmanager
def acting(world, *actions):
    yield
    time.sleep(2)  # etcd changes its members only after five seconds without an outage
    for peer, name in actions:
        world.inject(sim.fault.OperatorAction(peer=peer, name=name))
        time.sleep(1)


class Etcd:
    def __init__(self, member):
        self.member = member

    def post(self, path, **fields):
        body = json.dumps({name: b64encode(str(value).encode()).decode() for name, value in fields.items()})
        with urlopen(f"http://{self.member}:2379/v3/kv/{path}", body.encode(), timeout=2) as reply:
            return json.load(reply)

    def read(self, key):
        return next((int(b64decode(found["value"])) for found in self.post("range", key=key).get("kvs", ())), None)

    def write(self, key, value):
        self.post("put", key=key, value=value)


@sim.test(sim.system(db=sim.etcd(replicas=3)))
def etcd(world):
    actions = [("db-1", "compact"), ("db-2", "defragment"), ("db-2", "take_lead"), ("db-3", "take_lead")]
    # Debian's etcd may panic if a removed member gets a request for its status, so that one stops first.
    faults = acting(world, *actions)

    @contextmanager
    def then_replacing():
        with faults:
            yield
        world.kill("db-1")
        world.inject(sim.fault.OperatorAction(peer="db-1", name="replace_member"))

    world.check_workload(sim.workloads.Register(), Etcd, faults=then_replacing(), seconds=1)


class Stream:
    def __init__(self, member):
        self.member = member

    async def connect(self):
        import nats  # noqa: PLC0415  # only this case needs it

        self.connection = await nats.connect(f"nats://{self.member}", allow_reconnect=False)
        self.jetstream = self.connection.jetstream(timeout=2)

    async def add(self, value):
        await self.jetstream.publish("orders", b"%d" % value)

    async def read_all(self):
        count = (await self.jetstream.stream_info("orders")).state.last_seq
        return [int((await self.jetstream.get_msg("orders", number + 1)).data) for number in range(count)]

    async def close(self):
        await self.connection.close()


async def create_stream(world):
    client = Stream("db-1")
    await client.connect()
    await world.retry(client.jetstream.add_stream, name="orders", num_replicas=3)
    await world.retry(client.jetstream.add_consumer, "orders", durable_name="billing")
    await client.close()


@sim.test(sim.system(db=sim.nats("--jetstream", replicas=3), prepare=create_stream))
def nats(world):
    faults = acting(world, ("db-1", "step_down_stream"), ("db-2", "step_down_consumer"))
    world.check_workload(sim.workloads.Set(), Stream, faults=faults, seconds=1)


class Documents:
    def __init__(self, member):
        import pymongo  # noqa: PLC0415  # only this case needs it

        options = {"w": "majority", "readConcernLevel": "majority", "timeoutMS": 4_000, "heartbeatFrequencyMS": 2_000}
        self.client = pymongo.MongoClient(member, replicaSet="rs", **options)

    def add(self, value):
        self.client.shop.orders.insert_one({"_id": value})

    def read_all(self):
        return [order["_id"] for order in self.client.shop.orders.find()]

    def close(self):
        self.client.close()


@sim.test(sim.system(db=sim.mongodb(replicas=3)))
def mongodb(world):
    actions = [("db-2", "checkpoint"), ("db-3", "replace_member"), ("db-2", "step_up"), ("db-2", "step_down")]
    actions += [("db-3", "step_up"), ("db-3", "replace_member")]  # the primary
    world.check_workload(sim.workloads.Set(), Documents, faults=acting(world, *actions), seconds=1)
