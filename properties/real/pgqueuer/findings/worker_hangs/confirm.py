"""Without the simulator: a worker hangs if the database host crashes while a query waits for its reply.

A proxy acts as the rebooted host: it forgets the connection without closing it, and closes it if more data arrives.
The control forgets the connection after a reply, and the fault before it. PostgreSQL accepts new connections throughout.
"""

import asyncio
import contextlib
import os
import sys
from pathlib import Path

import asyncpg
from pgqueuer import PgQueuer, Queries
from pgqueuer.db import AsyncpgDriver

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import HOST, postgres, serve

COMMAND = "-m pgqueuer run confirm:create_worker --shutdown-on-listener-failure --dequeue-timeout=2"


@contextlib.asynccontextmanager
async def create_worker():
    pgq = PgQueuer.from_asyncpg_connection(await asyncpg.connect())

    @pgq.entrypoint("work")
    async def work(job):
        pass

    yield pgq


async def trial(db, port, marker, loses_reply):
    """Crash at the first request that contains `marker`. Return whether the worker hangs."""
    crashed = asyncio.Event()

    async def proxy(requests, client):
        replies, server = await asyncio.open_connection(HOST, port)

        async def forward_replies():
            while data := await replies.read(65536):
                if not (crashed.is_set() and loses_reply):
                    client.write(data)

        forwarder = asyncio.create_task(forward_replies())
        while (data := await requests.read(65536)) and not crashed.is_set():
            server.write(data)
            if marker in data:
                crashed.set()
        forwarder.cancel()
        client.close()
        server.close()

    listener = await asyncio.start_server(proxy, HOST, 0)
    env = {"PGPORT": str(listener.sockets[0].getsockname()[1])}
    with serve([sys.executable, *COMMAND.split()], cwd=Path(__file__).parent, env=env) as worker:
        await asyncio.wait_for(crashed.wait(), 60)
        (job,) = await Queries(AsyncpgDriver(db)).enqueue("work", None)
        for _ in range(45):  # the health check has an interval and a timeout of 10 s
            await asyncio.sleep(1)
            if worker.poll() is not None:
                return False
        return await db.fetchval("select status from pgqueuer where id = $1", job) == "queued"


async def main(port):
    os.environ.update(PGHOST=HOST, PGUSER="postgres", PGDATABASE="postgres")
    db = await asyncpg.connect(port=port)
    await Queries(AsyncpgDriver(db)).install()
    results = []
    for name, marker, loses_reply in (
        ("control, a crash between two queries", b"health_check_event", False),
        ("fault, a crash during the scheduler's first poll", b"picked_jobs", True),
        ("fault, a crash during the health check", b"health_check_event", True),
    ):
        results.append(await trial(db, port, marker, loses_reply))
        print(f"{name}: the worker", "neither exits nor takes a job in 45 s" if results[-1] else "does not hang")
    await asyncio.sleep(0.5)  # let the proxy close its connections
    return results == [False, True, True]


if __name__ == "__main__":
    with postgres() as port:
        sys.exit(0 if asyncio.run(main(port)) else 1)
