"""Writes `recorded.json`: the bytes that real drivers and servers send. It needs PostgreSQL, Redis and the imports of `drivers.py`.

python -m tests.processes.protocols.record
"""

import json
from pathlib import Path

from properties.real.libraries.postgresql import postgres
from simharness.processes.protocols.connections import _connections
from simharness.report.story.run_report import record_run
from simharness.simulator.plugins.registry import KINDS
from tests.processes.executable.support import python, scenario_of

RECORDED = Path(__file__).with_name("recorded.json")
NAMES = ("psycopg", "asyncpg", "pg8000", "resp2", "resp2 publisher", "resp3", "resp3 publisher")

if __name__ == "__main__":
    peers = {
        "db": postgres(),
        "redis": {"command": ["redis-server", "--protected-mode", "no"]},
        "client": python("-m", "tests.processes.protocols.drivers"),
    }
    run, _ = record_run(scenario_of(peers), KINDS, "")
    assert not run.failures, run.failures
    streams = [
        [side.data.decode("latin-1") for side in (one.sent, one.received)] for one in _connections(run.messages, {})
    ]
    RECORDED.write_text(json.dumps(dict(zip(NAMES, streams, strict=True)), indent=1) + "\n", "utf-8")
