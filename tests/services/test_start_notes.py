"""A failed start says where the server listens, which lookups have failed, and what its log says."""

import pytest

import simharness as sim
from simharness.processes.report.program_report import program_report
from tests.processes.executable.support import needs
from tests.services.apps import start_cases as cases
from tests.services.test_runs import scenario_of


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
