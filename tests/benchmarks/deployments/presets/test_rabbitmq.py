import pika
from hypothesis import strategies as st

import simharness as sim

system = sim.system(broker=sim.rabbitmq("channel_max = 77", user="ann", password="secret"))


def with_channel(action):
    with pika.BlockingConnection(pika.URLParameters("amqp://ann:secret@broker?heartbeat=5")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders", durable=True)
        assert connection._impl.params.channel_max == 77
        return action(channel)


def drain(channel):
    return {int(body) for _, _, body in iter(lambda: channel.basic_get("orders"), (None, None, None))}


@sim.test(system, count=st.integers(1, 5))
def test_confirmed_messages_stay(world, count):
    def publish(number):
        persistent = pika.BasicProperties(delivery_mode=2)
        world.retry(with_channel, lambda channel: channel.basic_publish("", "orders", str(number), persistent))

    with world.faults():
        world.concurrently(publish, range(count))
    assert world.retry(with_channel, drain) == set(range(count))
