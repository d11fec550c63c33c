"""Lets real drivers talk to real servers. `record.py` runs it in a peer."""

import asyncio
import contextlib
import datetime as dt
import time
import uuid
from decimal import Decimal

import asyncpg
import pg8000.native
import psycopg
import redis

URL = "postgresql://postgres@db/postgres"
VALUES = (
    True,
    Decimal("-12.50"),
    1.5,
    dt.datetime(2024, 5, 6, 7, 8, 9, tzinfo=dt.UTC),
    uuid.UUID(int=1),
    b"\0\xff",
    None,
)


def with_psycopg():
    with psycopg.connect(URL, autocommit=True) as db:
        db.execute("CREATE TABLE t (id int PRIMARY KEY,\n  name text); SELECT 2")
        with db.transaction():
            for number in (1, 2):
                db.execute("INSERT INTO t VALUES (%s, %s)", (number, "it's $1"), prepare=True)
        with contextlib.suppress(psycopg.Error), db.transaction():
            db.execute("INSERT INTO t VALUES (%s)", (1,))
        with contextlib.suppress(psycopg.Error), db.pipeline():
            for number in (3, 3, 4):
                db.execute("INSERT INTO t VALUES (%s)", (number,))
        with db.cursor().copy("COPY t (id) FROM STDIN") as copy:
            copy.write("5\n")
        db.execute("LISTEN news; NOTIFY news, 'hello'")
        db.execute("SELECT * FROM t WHERE id < %s ORDER BY id", (3,), binary=True)
        with contextlib.suppress(psycopg.Error):
            db.execute("SELECT pg_terminate_backend(pg_backend_pid())")


async def with_asyncpg():
    db = await asyncpg.connect(URL)
    await db.fetch(
        "SELECT $1::bool a, $2::numeric b, $3::float8 c, $4::timestamptz d, $5::uuid e, $6::bytea f, $7::int g", *VALUES
    )
    async with db.transaction(isolation="serializable"):
        await db.executemany("UPDATE t SET name = $1 WHERE id = $2", [("7", 1), ("x", 9)])
    with contextlib.suppress(asyncpg.PostgresError):
        await db.fetch("SELECT * FROM missing")
    await db.close()


def with_pg8000():
    db = pg8000.native.Connection("postgres", host="db")
    db.run("SELECT name FROM t WHERE id = :id", id=1)
    db.run("COPY t (id) FROM STDIN", stream=["6\n"])
    db.run("DELETE FROM t WHERE id > :id", id=4)
    db.close()


def with_redis(protocol):
    client = redis.Redis("redis", protocol=protocol, db=protocol)
    client.set("job", '{"order": 1}')
    client.pipeline().incr("count").hset("user", "name", "A B").execute()
    client.hgetall("user")
    client.blpop("jobs", 1)
    with contextlib.suppress(redis.ResponseError):
        client.incr("user")
    with client.pubsub() as subscriber:
        subscriber.subscribe("news")
        subscriber.get_message(timeout=1)
        client.publish("news", "hello")
        subscriber.get_message(timeout=1)


if __name__ == "__main__":
    time.sleep(1)
    with_psycopg()
    asyncio.run(with_asyncpg())
    with_pg8000()
    with_redis(2)
    with_redis(3)
