"""MariaDB Galera forms a cluster. Its script for state transfers polls `ss` until `rsync` listens."""

from typing import Any

import pytest

from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from tests.processes.executable.support import needs, run, shell
from tests.processes.running import S

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("mariadbd", "mariadb", "wsrep_sst_rsync", "rsync", "ss")]
MEMBERS = ("db-1", "db-2", "db-3")
FLAGS = (
    "--no-defaults --datadir=/peer/data --socket=/tmp/mysql.sock --skip-name-resolve "
    "--innodb_buffer_pool_size=16M --innodb_log_file_size=8M"
)
GALERA_FLAGS = (
    f"--wsrep_on=ON --wsrep_provider=/usr/lib/galera/libgalera_smm.so --wsrep_cluster_address=gcomm://{','.join(MEMBERS)} "
    "--wsrep_provider_options=gcache.size=4M --binlog_format=ROW --innodb_autoinc_lock_mode=2 --skip-grant-tables"
)
CLIENT = """
sql() { mariadb --no-defaults --skip-ssl --silent --host "$1" --execute "set wsrep_sync_wait = 1; $2"; }
wait_for() { until sql "$1" 'select 1 from mysql.db' >/dev/null 2>&1; do sleep 1; done; }
wait_for db-1; wait_for db-2; wait_for db-3
sql db-1 'create database d; create table d.t (k int primary key)'
sql db-2 'insert into d.t values (1)'
sql db-3 'select sum(k) from d.t'
while sql db-3 'select 1' >/dev/null 2>&1; do sleep 1; done
wait_for db-1
sql db-1 'insert into d.t values (2)'
wait_for db-3
sql db-3 'select sum(k) from d.t'
"""


def member(name: str) -> dict[str, Any]:
    founds_cluster = "--wsrep-new-cluster" if name == MEMBERS[0] else ""
    command = f"exec mariadbd {FLAGS} {GALERA_FLAGS} --wsrep_node_address={name} {founds_cluster}"
    return shell(command, setup=[["mariadb-install-db", *FLAGS.split(), "--skip-test-db"]], base_steps=1)


def test_three_members_replicate_and_one_rejoins() -> None:
    peers = {name: member(name) for name in MEMBERS} | {"a": shell(CLIENT)}
    restart = PeerKill(at_ns=45 * S, peer="db-3"), PeerResurrect(at_ns=55 * S, peer="db-3")
    ran = run(peers, seconds=80, mutations=restart)
    assert (ran.printed(), ran.failures()) == (["1", "3"], [])
