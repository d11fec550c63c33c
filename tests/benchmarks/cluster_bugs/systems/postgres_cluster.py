"""A PostgreSQL primary, `pg-1`, with a hot standby, `pg-2`. Nothing promotes the standby."""

import psycopg
from hypothesis import strategies as st

import simharness as sim

PRIMARY, STANDBY = "pg-1", "pg-2"
SETTINGS = (
    "listen_addresses=*",
    "unix_socket_directories=/tmp",
    "wal_keep_size=64MB",
    f"primary_conninfo=postgresql://postgres@{PRIMARY}",
)
DRAWN_SETTINGS = (
    st.sampled_from(["--shared_buffers=16MB", "--shared_buffers=256kB"]),
    st.sampled_from([None, "--checkpoint_timeout=30s"]),
)
# Both members start from copies of one data directory, because pg_basebackup is costly in the simulator.
SETUP = (
    "initdb -D data -U postgres -A trust --no-sync --wal-segsize=1",
    "echo host all all all trust >> data/pg_hba.conf && echo host replication all all trust >> data/pg_hba.conf",
    f"test $PEER = {PRIMARY} || touch data/standby.signal",
)


def connect(member):
    return psycopg.connect(host=member, user="postgres", autocommit=True, connect_timeout=2, tcp_user_timeout=5000)


def is_ready(member):
    with connect(member):
        return True


def cluster(schema):
    """Return the system, with the tables of `schema` at both members."""

    def create_schema(world):
        with connect(PRIMARY) as primary, connect(STANDBY) as standby:
            primary.execute(schema)
            position = primary.execute("select pg_current_wal_lsn()").fetchone()
            world.eventually(lambda: standby.execute("select pg_last_wal_replay_lsn() >= %s", position).fetchone()[0])

    pg = sim.service(
        ["postgres", "-D", "data", *(f"--{setting}" for setting in SETTINGS), *DRAWN_SETTINGS],
        replicas=2,
        setup=SETUP,
        base_steps=1,
        ready=is_ready,
        stop_signal="SIGINT",  # after SIGTERM it would wait for its clients
        file_faults=False,
        power_loss=True,
    )
    return sim.system(pg=pg, prepare=create_schema)


class Sessions:
    """The base of a client that writes at the primary, and reads at its own member."""

    def __init__(self, member):
        self.member = member
        self.sessions = {}

    def execute(self, member, *statement):
        if member not in self.sessions:
            self.sessions[member] = connect(member)
        return self.sessions[member].execute(*statement)

    def status(self):
        query = "select pg_is_in_recovery(), (pg_last_wal_replay_lsn() - '0/0')::bigint"
        is_standby, replayed = self.execute(self.member, query).fetchone()
        return sim.workloads.Status(is_leader=not is_standby, index=replayed if is_standby else None)

    @sim.workloads.action
    def checkpoint(self):
        self.execute(self.member, "checkpoint")

    @sim.workloads.action
    def vacuum(self):
        self.execute(PRIMARY, "vacuum (freeze)")

    @sim.workloads.action
    def switch_wal(self):
        self.execute(PRIMARY, "select pg_switch_wal()")

    def close(self):
        for session in self.sessions.values():
            session.close()
