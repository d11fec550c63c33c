"""A planted bug: the worker acknowledges a job before it has done the work."""

import time

import pika

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def open_channel(connection):
    channel = connection.channel()
    channel.confirm_delivery()
    for queue in ("jobs", "results"):
        channel.queue_declare(queue, durable=True)
    return channel


def connect():
    return pika.BlockingConnection(pika.URLParameters("amqp://broker?heartbeat=5"))


def work(channel, delivery, properties, body):
    channel.basic_ack(delivery.delivery_tag)
    time.sleep(0.1)
    channel.basic_publish("", "results", body, PERSISTENT)


if __name__ == "__main__":
    while True:
        try:
            with connect() as connection:
                channel = open_channel(connection)
                channel.basic_consume("jobs", work)
                print("consuming", flush=True)
                channel.start_consuming()
        except (pika.exceptions.AMQPError, OSError):
            time.sleep(1)
