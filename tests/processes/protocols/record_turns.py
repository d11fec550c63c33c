"""Writes `recorded_turns.json`: what real clients and servers of AMQP and MySQL send, in the order of their turns.

python -m tests.processes.protocols.record_turns RABBITMQ_PORT MARIADB_PORT MYSQL_PORT

It needs the imports below, and new servers on loopback. The databases need `--local-infile`, and a user root without a password.
"""

import asyncio
import datetime as dt
import json
import select
import socket
import sys
import tempfile
import threading
from contextlib import suppress
from decimal import Decimal
from pathlib import Path

import aio_pika
import kombu
import mysql.connector
import pika
import pymysql

HOST = "127.0.0.1"


def with_pika(port):
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, port, heartbeat=2)) as connection:
        channel = connection.channel()
        channel.queue_declare("jobs", durable=True)
        channel.basic_publish("", "jobs", b'{"job": 1}')
        channel.confirm_delivery()
        channel.basic_publish("", "jobs", b'{"job": 2}', pika.BasicProperties(delivery_mode=2, message_id="m2"))
        with suppress(pika.exceptions.UnroutableError):
            channel.basic_publish("", "orders.17", b"", mandatory=True)
        channel.basic_qos(prefetch_count=1)
        messages = channel.consume("jobs")
        channel.basic_nack(next(messages)[0].delivery_tag)
        for _ in range(2):
            channel.basic_ack(next(messages)[0].delivery_tag)
        channel.cancel()
        connection.sleep(2.5)  # for heartbeats
        with suppress(pika.exceptions.ChannelClosedByBroker):
            channel.queue_declare("missing", passive=True)
        channel = connection.channel(1)  # the same number again
        channel.tx_select()
        channel.basic_publish("", "jobs", b"again")
        channel.tx_commit()
        channel.basic_get("jobs", auto_ack=True)
        channel.basic_get("jobs")
        channel.basic_ack(9)
        with suppress(pika.exceptions.ChannelClosedByBroker):
            channel.basic_qos()


def with_kombu(port):
    with kombu.Connection(f"amqp://{HOST}:{port}", transport_options={"confirm_publish": True}) as connection:
        queue = kombu.Queue("mails", kombu.Exchange("events", "topic"), "order.*")
        headers = {"groups": [1, {"a": None}], "task": "shop.send_mail"}
        connection.Producer().publish([7], "order.paid", exchange="events", declare=[queue], headers=headers)
        with connection.Consumer(queue, callbacks=[lambda _, message: message.reject()]):
            connection.drain_events(timeout=5)


async def with_aio_pika(port):
    async with await aio_pika.connect(host=HOST, port=port) as connection:
        publisher, consumer = await connection.channel(), await connection.channel()
        queue = await consumer.declare_queue("full", arguments={"x-max-length": 3, "x-overflow": "reject-publish"})
        messages = [aio_pika.Message(b"%d" % number, message_id=f"m{number}") for number in range(1, 5)]
        await asyncio.gather(
            *(publisher.default_exchange.publish(one, "full") for one in messages), return_exceptions=True
        )
        delivered = asyncio.Queue()
        await queue.consume(delivered.put)
        await [await delivered.get() for _ in range(3)][-1].ack(multiple=True)
        await publisher.queue_delete("full")
        await asyncio.sleep(0.2)


def with_pymysql(port):
    flags = pymysql.constants.CLIENT.MULTI_STATEMENTS
    with (
        pymysql.connect(
            host=HOST, port=port, user="root", client_flag=flags, local_infile=True, ssl_disabled=True
        ) as db,
        tempfile.NamedTemporaryFile("w") as file,
    ):
        cursor = db.cursor()
        cursor.execute("CREATE DATABASE shop")
        db.select_db("shop")
        cursor.execute("CREATE TABLE `jobs` (id int PRIMARY KEY AUTO_INCREMENT, # the key\n  name text); SELECT 2")
        cursor.execute("INSERT INTO `jobs` (name) VALUES (%s)", ("it's; DELETE FROM x ?",))
        db.commit()
        with suppress(pymysql.IntegrityError):
            cursor.execute("INSERT INTO jobs (id) VALUES (1)")
        db.rollback()
        cursor.execute("UPDATE jobs SET name = 'x' WHERE id = 9")
        file.write("2\n3\n4\n")
        file.flush()
        cursor.execute("LOAD DATA LOCAL INFILE %s INTO TABLE jobs (id)", (file.name,))
        db.commit()
        cursor.execute("SELECT * FROM jobs ORDER BY id")
        db.commit()
        db.ping()


def with_connector(port, **options):
    values = (-5, Decimal("12.50"), 1.5, dt.datetime.fromisoformat("2024-05-06 07:08:09.5"), b"\0\xff", None)
    with mysql.connector.connect(
        host=HOST, port=port, user="root", database="shop", ssl_disabled=True, autocommit=True, **options
    ) as db:
        update, query = db.cursor(prepared=True), db.cursor(prepared=True)
        db.start_transaction()
        for name in ("a", "b"):  # two statements alternate, so only their ids tell them apart
            update.execute("UPDATE jobs SET name = %s WHERE id = %s", (name, 2))
            query.execute("SELECT id, name FROM jobs WHERE id = %s", (2,))
            query.fetchall()
        db.commit()
        query.execute("SELECT %s a, %s b, %s c, %s d, %s e, %s f", values)
        query.fetchall()
        with suppress(mysql.connector.ProgrammingError):
            query.execute("SELECT * FROM missing")


def with_compression(port):
    with mysql.connector.connect(host=HOST, port=port, user="root", ssl_disabled=True, compress=True, use_pure=True):
        pass


def record(port, client):
    """Run a client through a proxy. Return the turns of its connection: whether the client has sent, and the data."""
    turns = []

    def forward():
        with listener.accept()[0] as near, socket.create_connection((HOST, port)) as far, suppress(ConnectionError):
            while data := (source := select.select([near, far], [], [])[0][0]).recv(1 << 16):
                turns.append(["client" if source is near else "server", data.decode("latin-1")])
                (far if source is near else near).sendall(data)

    with socket.create_server((HOST, 0)) as listener:
        proxy = threading.Thread(target=forward, daemon=True)
        proxy.start()
        client(listener.getsockname()[1])
        proxy.join()
    return turns


if __name__ == "__main__":
    socket.gethostname = lambda: "client"  # some clients tell the server
    rabbitmq, mariadb, mysql_server = map(int, sys.argv[1:])
    clients = {
        "pika": (rabbitmq, with_pika),
        "kombu": (rabbitmq, with_kombu),
        "aio-pika": (rabbitmq, lambda port: asyncio.run(with_aio_pika(port))),
        "pymysql, mariadb": (mariadb, with_pymysql),
        "connector, mariadb": (mariadb, lambda port: with_connector(port, use_pure=True)),
        "compression, mariadb": (mariadb, with_compression),
        "pymysql, mysql": (mysql_server, with_pymysql),
        "connector in C, mysql": (mysql_server, with_connector),
    }
    lines = [f"{json.dumps(name)}: {json.dumps(record(*pair))}" for name, pair in clients.items()]
    Path(__file__).with_name("recorded_turns.json").write_text("{\n" + ",\n".join(lines) + "\n}\n", "utf-8")
