"""Patroni catches and logs the errors of an etcd that is down, and runs PostgreSQL's tools. None of that is a failure."""

import json
import time
from pathlib import Path
from urllib.request import urlopen

import pytest

import simharness as sim
from simharness.processes.report.program_report import ignored_errors
from simharness.processes.tracer.shared.installed import find_installed
from tests.processes.executable.support import needs
from tests.services.test_runs import scenario_of

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("patroni", "etcd", "initdb")]
PROGRAMS = Path(find_installed("initdb") or "initdb").resolve().parent
SETTINGS = {
    "scope": "demo",
    "name": "db",
    "etcd3": {"hosts": "etcd:2379"},
    "restapi": {"listen": "0.0.0.0:8008", "connect_address": "db:8008"},
    "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 5, "retry_timeout": 5, "failsafe_mode": True}},
    "postgresql": {
        "listen": "0.0.0.0:5432",
        "connect_address": "db:5432",
        "data_dir": "data",
        "bin_dir": str(PROGRAMS),
        "parameters": {"shared_buffers": "16MB", "unix_socket_directories": ""},
        "pg_hba": ["host all all all trust", "host replication all all trust"],
        "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "postgres"}},
    },
}


def is_primary(host: str) -> bool:
    return urlopen(f"http://{host}:8008/primary", timeout=2).status == 200


db = sim.service(
    "patroni",
    env={"PATRONI_CONFIGURATION": json.dumps(SETTINGS)},
    setup=[[f"{PROGRAMS}/initdb", "-D", "data", "-U", "postgres", "-A", "trust", "--no-sync"]],
    ready=is_primary,
    ready_seconds=60,
    after="etcd",
)


@sim.test(sim.system(etcd=sim.etcd(), db=db))
def loses_etcd(world):
    time.sleep(6)
    world.inject(sim.fault.ProcessSignal(peer="etcd"))
    time.sleep(30)
    assert is_primary("db")


def test_its_logged_errors_are_only_listed() -> None:
    run = sim.simulate(scenario_of(loses_etcd))
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []
    ignored = ignored_errors((event.host, event.event) for event in run.trace.events)
    assert any("dcs/etcd" in line and "of db (caught and logged)" in line for line in ignored), ignored
