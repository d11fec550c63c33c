"""Common clients of each server. Each function connects, and returns a function that sends a valid or an invalid request.

`python -m tests.processes.outages.clients SERVER SIGNAL` ends the server under its clients,
and prints each error that is judged wrongly.
That needs a process of its own, because broken clients leave threads and sockets behind.
"""
# each server needs only its own clients

import asyncio
import inspect
import os
import signal
import sys
import time
import traceback
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from importlib import import_module

from simharness.processes.guest.outage_errors import is_outage_error
from tests.processes.outages.servers import start_server

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 120
SQL = {True: "select 1", False: "select missing"}
PATHS = {True: "/", False: "/missing"}
COMMANDS = {True: "PING", False: "MISSING"}
EXCHANGES = {True: "amq.direct", False: "missing"}
KEYS = {True: b"key", False: b""}


def db_api(module, user, port, **options):
    connection = import_module(module).connect(host=HOST, port=port, user=user, **options)

    def request(valid):
        cursor = connection.cursor()
        cursor.execute(SQL[valid])
        cursor.fetchall()
        connection.commit()

    return request


async def async_mysql(module, port):
    connection = await import_module(module).connect(host=HOST, port=port, user="root")

    async def request(valid):
        async with connection.cursor() as cursor:
            await cursor.execute(SQL[valid])

    return request


async def async_psycopg(port):
    connection = await import_module("psycopg").AsyncConnection.connect(host=HOST, port=port, user="postgres")
    return lambda valid: connection.execute(SQL[valid])


async def asyncpg(function, port):
    connection = await getattr(import_module("asyncpg"), function)(host=HOST, port=port, user="postgres")
    return lambda valid: connection.fetch("select 1", *([] if valid else ["an extra argument"]))


async def asyncpg_transaction(port):
    pool = await import_module("asyncpg").create_pool(host=HOST, port=port, user="postgres", min_size=1)
    connection = await pool.acquire()
    await connection.transaction().start()

    async def request(valid):
        async with connection.transaction():
            await connection.fetch(SQL[valid])

    return request


def procrastinate(port):
    connector = import_module("procrastinate").SyncPsycopgConnector(
        conninfo=f"postgresql://postgres@{HOST}:{port}", timeout=5, min_size=1
    )
    connector.open()
    return lambda valid: connector.execute_query(SQL[valid])


def sqlalchemy(url, port):
    engine = import_module("sqlalchemy").create_engine(f"{url}@{HOST}:{port}")

    def request(valid):
        with engine.begin() as connection:
            connection.exec_driver_sql(SQL[valid])

    return request


def async_sqlalchemy(url, port):
    engine = import_module("sqlalchemy.ext.asyncio").create_async_engine(f"{url}@{HOST}:{port}")

    async def request(valid):
        async with engine.begin() as connection:
            await connection.exec_driver_sql(SQL[valid])

    return request


def peewee(port):
    from peewee import PostgresqlDatabase

    database = PostgresqlDatabase("postgres", host=HOST, port=port, user="postgres")
    return lambda valid: database.execute_sql(SQL[valid])


def django(backend, user, name, port):
    from django.conf import settings
    from django.db.utils import ConnectionHandler

    if not settings.configured:
        settings.configure()
    database = {"ENGINE": f"django.db.backends.{backend}", "HOST": HOST, "PORT": port, "USER": user, "NAME": name}
    connection = ConnectionHandler({"default": database})["default"]
    return lambda valid: connection.cursor().execute(SQL[valid])


def redis(module, port):
    client = import_module(module).from_url(f"redis://{HOST}:{port}")
    return lambda valid: client.execute_command(COMMANDS[valid])


def kombu(scheme, port):
    connection = import_module("kombu").Connection(
        f"{scheme}://{HOST}:{port}", transport_options={"max_retries": 1, "confirm_publish": True}
    )
    policy = {"max_retries": 1, "interval_start": 0}
    return lambda valid: connection.Producer().publish(
        "job" if valid else object(), "jobs", retry=True, retry_policy=policy
    )


def amqp(port):
    connection = import_module("amqp").Connection(f"{HOST}:{port}")
    connection.connect()
    channel = connection.channel()
    return lambda valid: channel.exchange_declare(EXCHANGES[valid], "direct", passive=True)


def pika(port):
    from pika import BlockingConnection, ConnectionParameters

    channel = BlockingConnection(ConnectionParameters(HOST, port)).channel()
    return lambda valid: channel.exchange_declare(EXCHANGES[valid], passive=True)


async def aio_pika(port):
    connection = await import_module("aio_pika").connect(host=HOST, port=port)
    channel = await connection.channel()
    return lambda valid: channel.get_exchange(EXCHANGES[valid])


async def nats(port):
    connection = await import_module("nats").connect(
        f"nats://{HOST}:{port}", max_reconnect_attempts=1, reconnect_time_wait=0.1
    )
    streams = connection.jetstream()
    await streams.add_stream(name="jobs", subjects=["jobs"])
    return lambda valid: streams.publish("jobs", stream="jobs" if valid else "missing")


def pymongo(name, port):
    client = getattr(import_module("pymongo"), name)(HOST, port, serverSelectionTimeoutMS=3000)
    return lambda valid: client.test.jobs.update_one({}, {"$set" if valid else "$missing": {"done": True}})


def etcd(module, port):
    client = import_module(module).client(host=HOST, port=port)
    return lambda valid: client.put(KEYS[valid], b"value")


async def aetcd(port):
    client = import_module("aetcd").Client(HOST, port)
    return lambda valid: client.put(KEYS[valid], b"value")


def grpc(port):
    channel = import_module("grpc").insecure_channel(f"{HOST}:{port}")
    return lambda valid: channel.unary_unary(f"/etcdserverpb.Maintenance/{'Status' if valid else 'Missing'}")(b"")


def urllib(port):
    return lambda valid: import_module("urllib.request").urlopen(f"http://{HOST}:{port}{PATHS[valid]}").read()


def urllib3(port):
    pool = import_module("urllib3").PoolManager()
    return lambda valid: pool.request("GET", f"{'http' if valid else 'https'}://{HOST}:{port}")


def http(module, name, port):
    client = getattr(import_module(module), name)()
    return lambda valid: client.get(f"http://{HOST}:{port}{PATHS[valid]}").raise_for_status()


async def async_http(module, name, port):
    client = getattr(import_module(module), name)()

    async def request(valid):
        (await client.get(f"http://{HOST}:{port}{PATHS[valid]}")).raise_for_status()

    return request


def tornado(port):
    client = import_module("tornado.httpclient").HTTPClient()
    return lambda valid: client.fetch(f"http://{HOST}:{port}{PATHS[valid]}")


CLIENTS = {
    "postgres": [
        *(partial(db_api, module, "postgres") for module in ("psycopg", "psycopg2", "pg8000", "pg8000.dbapi")),
        *(partial(sqlalchemy, f"postgresql+{driver}://postgres") for driver in ("psycopg", "psycopg2", "pg8000")),
        *(
            async_psycopg,
            partial(asyncpg, "connect"),
            partial(asyncpg, "create_pool"),
            asyncpg_transaction,
            procrastinate,
        ),
        partial(async_sqlalchemy, "postgresql+asyncpg://postgres"),
        partial(django, "postgresql", "postgres", "postgres"),
        peewee,
    ],
    "mariadb": [
        *(partial(db_api, module, "root") for module in ("pymysql", "MySQLdb", "mysql.connector")),
        partial(db_api, "mysql.connector", "root", use_pure=True),
        *(partial(async_mysql, module) for module in ("aiomysql", "asyncmy")),
        partial(sqlalchemy, "mysql+pymysql://root"),
        partial(async_sqlalchemy, "mysql+asyncmy://root"),
        partial(django, "mysql", "root", "mysql"),
    ],
    "redis": [partial(redis, "redis"), partial(redis, "redis.asyncio"), partial(kombu, "redis")],
    "valkey": [partial(redis, "valkey"), partial(redis, "valkey.asyncio")],
    "etcd": [partial(etcd, "etcd3gw"), aetcd, grpc],
    "mongodb": [partial(pymongo, "MongoClient"), partial(pymongo, "AsyncMongoClient")],
    "rabbitmq": [pika, aio_pika, amqp, partial(kombu, "amqp")],
    "nats": [nats],
    "nginx": [
        *(urllib, urllib3, tornado, partial(http, "requests", "Session"), partial(http, "httpx", "Client")),
        *(partial(async_http, "httpx", "AsyncClient"), partial(async_http, "aiohttp", "ClientSession")),
    ],
}


class Client:
    """A client with a thread and an event loop of its own."""

    def __init__(self, connect, port: int) -> None:
        self.connect, self._port = connect, port
        self._thread, self._loop = ThreadPoolExecutor(1), asyncio.new_event_loop()

    def send(self, *, valid: bool = True, reconnect: bool = False) -> Future:
        return self._thread.submit(self._send, valid, reconnect)

    def _send(self, valid, reconnect):
        if reconnect:
            self._request = self._wait(self.connect(self._port))
        self._wait(self._request(valid))

    def _wait(self, result):
        return self._loop.run_until_complete(result) if inspect.isawaitable(result) else result


def find_misjudged(name: str, ending: signal.Signals) -> list[str]:
    misjudged = []

    def expect(step, requests, *, outage):
        for client, request in zip(clients, requests, strict=True):
            error = request.exception(timeout=TIMEOUT_SECONDS)
            if error is None or is_outage_error(error) != outage:
                misjudged.append(f"{client.connect}, {step}:\n{''.join(traceback.format_exception(error, limit=-2))}")

    with start_server(name) as server:
        clients = [Client(connect, server.port) for connect in CLIENTS[name]]
        for client in clients:
            client.send(reconnect=True).result(timeout=TIMEOUT_SECONDS)
        expect("an invalid request", [client.send(valid=False) for client in clients], outage=False)
        for client in clients:
            client.send(reconnect=True).result(timeout=TIMEOUT_SECONDS)
        if ending is signal.SIGKILL:
            server.signal_all(signal.SIGSTOP)
            in_flight = [client.send() for client in clients]
            time.sleep(0.5)  # a request that is sent later must fail too
            server.signal_all(ending)
            expect("in flight", in_flight, outage=True)
        else:
            server.signal_all(0)  # finds the descendants while they have a parent
            server.process.send_signal(ending)
        server.process.wait(timeout=TIMEOUT_SECONDS)
        for step in ("the next request", "one more request"):
            expect(step, [client.send() for client in clients], outage=True)
        expect("a new connection", [client.send(reconnect=True) for client in clients], outage=True)
    return misjudged


if __name__ == "__main__":
    try:
        problems = find_misjudged(sys.argv[1], signal.Signals[sys.argv[2]])
    except Exception:  # noqa: BLE001  # a normal exit would wait for a client that hangs
        problems = [traceback.format_exc()]
    print(*problems, sep="\n", flush=True)  # noqa: T201
    os._exit(bool(problems))
