"""Without the simulator: a job stays `doing` if its worker loses the connection while it stores the result.

Two jobs share a lock. The script locks the row of the first one, so that the worker's `finish_job` waits.
The control then kills the whole worker. The fault ends only that one connection.
"""

import contextlib
import glob
import os
import socket
import subprocess
import sys
import tempfile
import time

import procrastinate
import psycopg

app = procrastinate.App(connector=procrastinate.PsycopgConnector())


@app.task(name="work", lock="account", retry=True)
def work():
    time.sleep(2)


@app.periodic(cron="* * * * * */2")
@app.task(name="retry_stalled_jobs", queueing_lock="retry_stalled_jobs")
async def retry_stalled_jobs(timestamp):
    for job in await app.job_manager.get_stalled_jobs(seconds_since_heartbeat=5):
        await app.job_manager.retry_job(job)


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
            with psycopg.connect(autocommit=True) as db:
                yield db
        finally:
            run("pg_ctl", "stop", "--mode=immediate")


def start_worker():
    return subprocess.Popen([sys.executable, __file__, "worker"], stderr=subprocess.DEVNULL)


def wait_for(db, query, seconds=60):
    deadline = time.monotonic() + seconds
    while not (row := db.execute(query).fetchone()) and time.monotonic() < deadline:
        time.sleep(0.05)
    return row


def trial(db, kill_worker):
    db.execute("truncate procrastinate_jobs cascade")
    first = work.defer()
    second = work.defer()
    worker = start_worker()
    try:
        assert wait_for(db, f"select 1 from procrastinate_jobs where id = {first} and status = 'doing'")
        with psycopg.connect() as blocker:
            blocker.execute("select from procrastinate_jobs where id = %s for update", [first])
            (pid,) = wait_for(db, "select pid from pg_stat_activity where wait_event_type = 'Lock'")
            if kill_worker:
                worker.kill()
                worker.wait()
                worker = start_worker()
            db.execute("select pg_terminate_backend(%s, 5000)", [pid])
        wait_for(db, f"select 1 from procrastinate_jobs where id = {second} and status = 'succeeded'", seconds=30)
        statuses = [app.job_manager.get_job_status(job).value for job in (first, second)]
        sweeps = "select count(*) from procrastinate_jobs where task_name <> 'work' and status = 'succeeded'"
        return statuses, db.execute(sweeps).fetchone()[0]
    finally:
        worker.kill()
        worker.wait()


if sys.argv[1:] == ["worker"]:
    app.run_worker(update_heartbeat_interval=1, fetch_job_polling_interval=1)
else:
    with postgres() as db, app.open():
        app.schema_manager.apply_schema()
        control, sweeps = trial(db, kill_worker=True)
        print(f"control, the worker is killed: the jobs are {control}; retry_stalled_jobs ran {sweeps} times")
        fault, sweeps = trial(db, kill_worker=False)
        print(f"fault, one connection is lost: the jobs are {fault}; retry_stalled_jobs ran {sweeps} times")
    sys.exit(0 if control == ["succeeded", "succeeded"] and fault == ["doing", "todo"] and sweeps > 5 else 1)
