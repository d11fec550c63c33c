"""Without the simulator: a worker that loses two connections of its pool deletes its running jobs as `canceled`.

The script locks a table, so that a poll of the worker waits, and ends that connection.
The control does that to the poll of the queue. The fault then does it to the poll of the schedules too.
"""

import asyncio
import contextlib
import glob
import os
import socket
import subprocess
import sys
import tempfile

import asyncpg
from pgqueuer import PgQueuer, Queries
from pgqueuer.db import AsyncpgDriver


@contextlib.asynccontextmanager
async def create_worker():
    pgq = PgQueuer.from_asyncpg_pool(await asyncpg.create_pool(min_size=2, max_size=10))

    @pgq.entrypoint("work")
    async def work(job):
        await asyncio.sleep(10)

    yield pgq


@contextlib.contextmanager
def postgres():
    """Run a new PostgreSQL on loopback, and point the PG* variables at it."""
    tools = max(glob.glob("/usr/lib/postgresql/*/bin/"), default="")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    os.environ.update(PGHOST="127.0.0.1", PGPORT=str(port), PGUSER="postgres", PGDATABASE="postgres")
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o777)
        user = "nobody" if os.getuid() == 0 else None

        def run(tool, *words):
            subprocess.run([tools + tool, "-D", "data", *words], cwd=folder, user=user, check=True, capture_output=True)

        run("initdb", "--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-sync")
        run("pg_ctl", "start", "--log=log", "-o", "-h 127.0.0.1 -k ''")
        try:
            yield
        finally:
            run("pg_ctl", "stop", "--mode=immediate")


def start_worker():
    command = [sys.executable, "-m", "pgqueuer", "run", "confirm:create_worker", "--shutdown-on-listener-failure"]
    command += ["--heartbeat-timeout=6", "--dequeue-timeout=1"]
    here = os.path.dirname(os.path.abspath(__file__))
    return subprocess.Popen(command, cwd=here, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


async def wait_for(db, query):
    async with asyncio.timeout(60):
        while not (value := await db.fetchval(query)):
            await asyncio.sleep(0.05)
    return value


async def interrupt_poll(db, blocker, table):
    waiting = "select pid from pg_stat_activity where wait_event_type = 'Lock' and query !~ '^UPDATE'"  # no heartbeat
    async with blocker.transaction():
        await blocker.execute(f"lock table {table}")
        await db.execute("select pg_terminate_backend($1, 5000)", await wait_for(db, waiting))


async def trial(db, blocker, tables):
    (job,) = await Queries(AsyncpgDriver(db)).enqueue("work", None)
    worker = start_worker()
    try:
        await wait_for(db, "select id from pgqueuer where status = 'picked'")
        for table in tables:
            await interrupt_poll(db, blocker, table)
        worker.wait(60)
        worker = start_worker()  # as a supervisor does
        await wait_for(db, "select count(*) = 0 from pgqueuer")
    finally:
        worker.kill()
        worker.wait()
    return [
        row["status"] for row in await db.fetch("select status from pgqueuer_log where job_id = $1 order by id", job)
    ]


async def main():
    db = await asyncpg.connect()
    blocker = await asyncpg.connect()
    await Queries(AsyncpgDriver(db)).install()
    control = await trial(db, blocker, ["pgqueuer"])
    print("control, one connection is lost: the job has left the queue after", control)
    fault = await trial(db, blocker, ["pgqueuer", "pgqueuer_schedules"])
    print("fault, two connections are lost: the job has left the queue after", fault)
    return control[-1] == "successful" and fault == ["queued", "picked", "canceled"]


if __name__ == "__main__":
    with postgres():
        sys.exit(0 if asyncio.run(main()) else 1)
