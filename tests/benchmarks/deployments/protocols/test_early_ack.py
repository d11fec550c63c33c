"""Finds the planted bug of `early_ack_worker.py`."""

from early_ack_worker import PERSISTENT, connect, open_channel

import simharness as sim

system = sim.system(
    broker=sim.rabbitmq(faults=False),
    worker=sim.service("python early_ack_worker.py", ready="consuming", after="broker"),
)


def submit(body):
    with connect() as connection:
        open_channel(connection).basic_publish("", "jobs", body, PERSISTENT)


@sim.test(system)
def test_each_job_has_a_result(world):
    with world.faults():
        world.retry(submit, '{"job": 1}')
    with connect() as connection:
        channel = open_channel(connection)
        world.eventually(lambda: channel.basic_get("results")[2] is not None, seconds=10)
