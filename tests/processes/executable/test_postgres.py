"""PostgreSQL behaves in a simulation as its documentation says, and as it does outside."""

import json
from functools import cache

import pytest

from properties.real.libraries.postgresql import postgres
from simharness.simulator.scenario.faults.disks import DiskFull
from simharness.simulator.scenario.faults.peers import PeerResurrect
from tests.processes.executable.postgres import installed, real_directory, run_real, run_with_power_cuts
from tests.processes.executable.support import needs, run, shell
from tests.processes.running import S

pytestmark = [pytest.mark.slow, needs("postgres", "initdb", packages=("pg8000",))]
_SERIALIZATION_FAILURE, _CANCELED, _DISK_FULL = "40001", "57014", "53100"


def _client(function):
    return {"entry": f"tests.processes.executable.postgres_clients:{function}"}


@cache
def _sessions():
    return run({"db": postgres(), "a": _client("sessions")}, seconds=15)


def _observed(*names):
    assert not _sessions().failures()
    observations = dict(map(json.loads, _sessions().printed()))
    return [observations[name] for name in names]


def test_isolation_levels():
    """Read committed shows all three anomalies, repeatable read only write skew, and serializable none (section 13.2)."""
    assert _observed("lost_update", "read_skew", "write_skew") == [
        [60, _SERIALIZATION_FAILURE, _SERIALIZATION_FAILURE],  # two deposits of 10 on 50
        [70, 100, 100],  # the sum is always 100
        [-60, -60, _SERIALIZATION_FAILURE],  # the sum must not be negative
    ]


def test_waits_take_their_virtual_time():
    """Each result comes with its duration in tenths of a second. A deadlock is detected after one second."""
    assert _observed("lock_wait", "lock_timeout", "statement_timeout", "deadlock") == [
        [52, 30],
        ["55P03", 7],
        [_CANCELED, 20],
        [["40P01", 10], [51, 7]],
    ]


def test_signals_reach_a_backend():
    """After SIGKILL of one backend, the server ends all sessions and recovers: row 3 was committed, and row 4 was not."""
    assert _observed("pg_cancel_backend", "pg_terminate_backend", "backends_left", "sigkill") == [
        [_CANCELED, 10],
        ["closed", 10],
        0,
        ["closed", "closed", [1, 2, 3]],
    ]


def test_a_run_repeats():
    """The second run reuses the directory of the first."""
    assert _sessions().digest == _sessions.__wrapped__().digest


def test_a_full_disk():
    """Reads work, a table cannot grow, and a failed write to the log is a panic. No data is corrupted (section 29.2)."""
    server = postgres(tolerate=["exit signal 6", "exit status 1"])
    faults = DiskFull(at_ns=S, peer="db", duration_ns=S), PeerResurrect(at_ns=8 * S, peer="db")
    ran = run({"db": server, "a": _client("full_disk")}, mutations=faults)
    assert not ran.failures()
    assert json.loads(ran.printed()[0]) == [1, _DISK_FULL, "closed", 1, None, None]
    assert any("PANIC:  could not write to log file" in line for line in ran.printed("db"))


def test_power_cuts_lose_no_commit():
    """The client looks for all its commits after each restart."""
    ran = run_with_power_cuts(6, 0)
    counts = [event["orders"] for event in ran.of("a", "Verified")]
    assert not ran.failures()
    assert len(ran.of("db", "ProgramStarted")) == 7
    assert len(counts) >= 5
    assert counts[-1] > 15


@pytest.mark.parametrize("setting", ["synchronous_commit=off", "fsync=off"])
def test_power_cuts_lose_commits_that_are_not_synced(setting):
    """So the test above can fail."""
    assert "acknowledged commits are lost" in run_with_power_cuts(2, 0, setting).failures()[0]


@needs("pgbench", "psql", "pg_ctl")
def test_pgbench_leaves_the_same_tables_as_outside():
    """One client makes the order of the transactions fixed."""
    tables = {"accounts": "*", "branches": "*", "tellers": "*", "history": "tid, bid, aid, delta"}
    queries = [
        f"-c 'select count(*), md5(string_agg(t::text, chr(10) order by t::text)) from (select {columns} from pgbench_{table}) t'"
        for table, columns in tables.items()
    ]
    pgbench, psql = installed("pgbench"), installed("psql")
    script = f"{pgbench} -iq >&2 && {pgbench} -t 100 --random-seed 7 >&2 && {psql} -At {' '.join(queries)}"
    client = shell(f"sleep 0.1; {script}", env={"PGHOST": "db", "PGUSER": "postgres"})
    ran = run({"db": postgres(), "a": client}, seconds=60)
    with real_directory() as directory:
        run_real(directory, *postgres()["setup"][0])
        run_real(directory, "pg_ctl", "start", "-D", "data", "-l", "log", "-o", f"-h '' -k {directory} -F")
        try:
            outside = run_real(directory, "sh", "-c", script).splitlines()
        finally:
            run_real(directory, "pg_ctl", "stop", "-D", "data", "-m", "immediate")
    assert [line.split("|")[0] for line in outside] == ["100000", "1", "10", "100"]
    assert (ran.failures(), ran.printed()[-4:]) == ([], outside)
