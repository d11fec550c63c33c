"""Ordinary tests for `pytest --simulate`, with the defaults of each preset and of its client."""

import asyncio
from contextlib import closing
from http.client import HTTPConnection

import nats
import pika
import pymysql
import pytest


def test_mariadb():
    with pymysql.connect(database="test") as db:
        assert db.cursor().execute("select 1") == 1


def test_nats():
    async def echo():
        async with await nats.connect() as client:
            subscription = await client.subscribe("orders")
            await client.publish("orders", b"tea")
            return (await subscription.next_msg(timeout=10)).data

    assert asyncio.run(echo()) == b"tea"


@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")  # existing projects still use it
def test_rabbitmq():
    with pika.BlockingConnection() as connection:
        assert connection.channel().queue_declare("orders").method.message_count == 0


def test_nginx():
    with closing(HTTPConnection("localhost")) as client:
        client.request("GET", "/")
        assert client.getresponse().status == 404
