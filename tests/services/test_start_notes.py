"""A failed start says where the server listens, which lookups have failed, and what its log says."""

from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.report.program_report import program_report
from tests.processes.executable.support import needs
from tests.services.apps import start_cases as cases
from tests.services.test_runs import scenario_of
from tests.stateful.running import run_pytest


@pytest.mark.slow
@needs()
@pytest.mark.parametrize("name", ["exits", "never_prints", "fails_to_prepare", "program"])
def test_each_fact_is_reported_once(name):
    run = sim.simulate(scenario_of(getattr(cases, name)))
    report = "\n".join(program_report((event.host, event.event) for event in run.events)).partition("other failures")[0]
    assert report.count("on 127.0.0.1:7000 (other peers cannot reach that)") == 1
    assert report.count("db has looked up unknown names: seed.example. The hosts are db, test") == 1
    assert report.count("/logs/server ends with:") == report.count("cannot join the cluster") == 1
    assert "wal.log" not in report


@pytest.mark.slow
def test_the_report_counts_the_restarts_before_an_exit(tmp_path: Path) -> None:
    tmp_path.joinpath("once.py").write_text(
        "import os, sys, time\n"
        "if os.path.exists('started'):\n    sys.exit(3)\n"
        "open('started', 'w').close()\nprint('ready')\ntime.sleep(99)\n",
        "utf-8",
    )
    tmp_path.joinpath("test_once.py").write_text(
        "import simharness as sim\n"
        "@sim.test(sim.system(api=sim.service('python once.py', ready='ready')))\n"
        "def test(world):\n    world.restart('api')\n",
        "utf-8",
    )
    out = run_pytest(tmp_path, "-q", "--sim-examples=1", "--sim-shrink-seconds=0").stdout
    assert "api failed after 1 restart:" in out, out
