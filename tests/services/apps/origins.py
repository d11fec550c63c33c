"""Servers and a worker that reach their databases in many ways. Each statement quotes the name of the function that sends it."""

import asyncio
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

import simharness as sim
from simharness.services.shared.world_requests import DEFAULT_FAULTS

MODULE = "tests.services.apps.origins"
DATABASE = "postgresql://postgres@db/postgres"


def with_sqlite():
    with closing(sqlite3.connect("db")) as db:
        db.execute("SELECT 'with_sqlite'")


def with_http():
    urlopen("http://other/nothing?'with_http'", b"").close()


def with_pool():
    with ThreadPoolExecutor() as pool, closing(sqlite3.connect("db", check_same_thread=False)) as db:
        pool.submit(db.cursor().execute, "SELECT 'with_pool'").result()


def with_psycopg():
    import psycopg

    with psycopg.connect(DATABASE) as db:
        db.execute("SELECT 'with_psycopg', %s", [1])


def with_psycopg2():
    import psycopg2

    with closing(psycopg2.connect(DATABASE)) as db, db:
        db.cursor().execute("SELECT 'with_psycopg2'")


def with_rq():
    from redis import Redis
    from rq import Queue

    Queue(connection=Redis("cache")).enqueue(f"{MODULE}.job")


def with_celery():
    celery_app().send_task("send_mail")


def job():
    from redis import Redis

    Redis("cache").set("'job'", 1)


def celery_app():
    from celery import Celery

    app = Celery(broker="redis://cache")
    app.task(name="send_mail")(job)
    return app


async def with_asyncpg():
    import asyncpg

    db = await asyncpg.connect(DATABASE)
    await asyncio.gather(db.fetch("SELECT 'with_asyncpg'"))
    await db.close()


async def with_sqlalchemy():
    from sqlalchemy import text
    from sqlalchemy.ext.asyncio import create_async_engine

    engine = create_async_engine(DATABASE.replace(":", "+psycopg:", 1))
    async with engine.begin() as db:
        await db.execute(text("SELECT 'with_sqlalchemy'"))
    await engine.dispose()


async def with_anyio():
    from anyio import to_thread

    with closing(sqlite3.connect("db", check_same_thread=False)) as db:
        await to_thread.run_sync(db.cursor().execute, "SELECT 'with_anyio'")


async def with_asgiref():
    from asgiref.sync import sync_to_async

    with closing(sqlite3.connect("db", check_same_thread=False)) as db:
        await sync_to_async(db.cursor().execute)("SELECT 'with_asgiref'")


def nothing():
    pass


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        globals()[self.path[1:].partition("?")[0]]()
        self.send_response(200)
        self.end_headers()


def wsgi(environ, start_response):
    globals()[environ["PATH_INFO"][1:]]()
    start_response("200 OK", [])
    return []


async def asgi(scope, receive, send):
    await globals()[scope["path"][1:]]()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})


def post_all(world, *handlers):
    world._open_block(DEFAULT_FAULTS, ["web"], statements=True)
    world.concurrently(lambda handler: urlopen(f"http://web/{handler}", b"").close(), [(name,) for name in handlers])


PLAIN = sim.service(f"python -m {MODULE}", ready=80, executable=True)
UVICORN = f"uvicorn {MODULE}:asgi --host 0.0.0.0 --port 80 --lifespan off --loop"


@sim.test(sim.system(web=PLAIN, other=PLAIN))
def standard_library(world):
    post_all(world, "with_sqlite", "with_http", "with_pool")


@sim.test(sim.system(db=sim.postgres(), web=sim.service(f"gunicorn {MODULE}:wsgi -b :80 --threads 2", ready=80)))
def threads(world):
    post_all(world, "with_psycopg", "with_psycopg2")


@sim.test(sim.system(db=sim.postgres(), web=sim.service(f"{UVICORN} asyncio", ready=80)))
def tasks(world):
    post_all(world, "with_asyncpg", "with_sqlalchemy", "with_anyio", "with_asgiref")


@sim.test(sim.system(db=sim.postgres(), web=sim.service(f"{UVICORN} uvloop", ready=80)))
def tasks_on_uvloop(world):
    post_all(world, "with_asyncpg", "with_sqlalchemy", "with_anyio", "with_asgiref")


@sim.test(
    sim.system(
        cache=sim.redis(),
        web=PLAIN,
        rq=sim.service("rq worker --url redis://cache", after="cache"),
        celery=sim.service(f"python -m {MODULE} celery", after="cache"),
    )
)
def jobs(world):
    post_all(world, "with_rq", "with_celery")
    time.sleep(5)


if __name__ == "__main__" and "celery" in sys.argv:
    celery_app().worker_main(["worker", "--concurrency=1", "--without-mingle", "--without-gossip"])
elif __name__ == "__main__":
    ThreadingHTTPServer(("0.0.0.0", 80), Handler).serve_forever()
