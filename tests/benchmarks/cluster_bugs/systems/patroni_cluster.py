"""Three PostgreSQL servers under Patroni, with one etcd member, and a client of a table of integers."""

import json
import shutil
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import psycopg

import simharness as sim

PROGRAMS = Path(shutil.which("initdb") or "initdb").resolve().parent
LOGIN = {"user": "postgres", "dbname": "postgres", "autocommit": True, "connect_timeout": 2, "tcp_user_timeout": 5000}
# All members start from copies of one data directory, because pg_basebackup is costly in the simulator.
INITDB = "initdb -D data -U postgres -A trust --no-sync --data-checksums --wal-segsize=1"


def write_settings(replication):
    """Return the command that writes a member's `patroni.yml`."""
    settings = {
        "scope": "demo",
        "name": "MEMBER",
        "etcd3": {"hosts": "etcd:2379"},
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": "MEMBER:8008"},
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 5, "retry_timeout": 5, "postgresql": {"use_pg_rewind": True}} | replication
        },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": "MEMBER:5432",
            "data_dir": "data",
            "bin_dir": str(PROGRAMS),
            "parameters": {"shared_buffers": "16MB", "unix_socket_directories": ""},
            "pg_hba": ["host all all all trust", "host replication all all trust"],
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "postgres"}},
        },
    }
    return ["sh", "-c", 'echo "$1" | sed "s/MEMBER/$PEER/g" > patroni.yml', "sh", json.dumps(settings)]


def status(member, path="health"):
    with urlopen(f"http://{member}:8008/{path}", timeout=2) as reply:
        return json.load(reply)


def connect_to_primary():
    return psycopg.connect(host="pg-1,pg-2,pg-3", target_session_attrs="read-write", **LOGIN)


def is_replicating():
    members = status("pg-1", "cluster")["members"]
    standbys = [member for member in members if member["state"] == "streaming"]
    return len(standbys) == 2 and any(standby["role"] != "replica" for standby in standbys)


def cluster(schema="create table items (value int)", **replication):
    """Return the system. `replication` is added to Patroni's dynamic configuration, and must choose a synchronous mode."""

    def create_schema(world):
        world.eventually(is_replicating, seconds=60)
        with connect_to_primary() as db:
            db.execute(schema)

    pg = sim.service(
        "patroni patroni.yml",
        replicas=3,
        after="etcd",
        setup=[INITDB, write_settings(replication)],
        base_steps=1,
        ready=status,
        ready_seconds=120,
        file_faults=False,
        max_busy_calls=2_000_000,
        tolerate=["Exception"],  # Patroni logs every error that it handles
    )
    return sim.system(etcd=sim.etcd(), pg=pg, prepare=create_schema, timeout_seconds=400)


class Client:
    def __init__(self, member):
        self.member = member
        self.primary = None

    def add(self, value):
        self.primary = self.primary or connect_to_primary()
        self.primary.execute("insert into items values (%s)", [value])

    def read_all(self):
        with psycopg.connect(host=self.member, **LOGIN) as db:
            return [value for (value,) in db.execute("select value from items")]

    def status(self):
        # The timeline is no term: after an interrupted promotion, another member may choose the same one.
        return sim.workloads.Status(is_leader=status(self.member, "patroni")["role"] == "primary")

    def post(self, path, **body):
        try:
            urlopen(f"http://{self.member}:8008/{path}", json.dumps(body).encode(), timeout=4).close()
        except HTTPError as error:
            if error.code in (400, 412):
                raise sim.workloads.Refused(error.read().decode()) from error
            raise

    @sim.workloads.action
    def switchover(self):
        leaders = [member["name"] for member in status(self.member, "cluster")["members"] if member["role"] == "leader"]
        if not leaders:
            raise sim.workloads.Refused("there is no leader")
        self.post("switchover", leader=leaders[0])

    @sim.workloads.action
    def restart(self):
        self.post("restart")

    @sim.workloads.action
    def checkpoint(self):
        with psycopg.connect(host=self.member, **LOGIN) as db:
            db.execute("checkpoint")

    def close(self):
        if self.primary:
            self.primary.close()
