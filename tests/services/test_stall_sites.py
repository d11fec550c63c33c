"""The lines at which a test with `max_stall_ns` can stall are the sites of its search."""

from functools import partial

import pytest

import simharness as sim
from simharness.processes.faults.delays import Stall
from simharness.processes.shared.interactions import Site
from simharness.services.example_job import ExampleJob
from simharness.services.fault_coverage import fault_coverage
from simharness.services.shared.service_table import ServiceTestDecl
from simharness.simulator.scenario_files.emit import emit
from simharness.support.units import NS_PER_MS
from tests.services.apps import stalled_lines
from tests.services.test_false_alarms import require_tracer
from tests.services.test_planner import search_of

pytestmark = pytest.mark.slow

MAX_STALL_NS = 20 * NS_PER_MS
RACE = 'stalled_lines.py in race_once: state.setdefault("first", 1)'


@pytest.fixture(autouse=True)
def _short_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "simharness.services.scenarios.ServiceTestDecl", partial(ServiceTestDecl, max_stall_ns=MAX_STALL_NS)
    )


@pytest.mark.parametrize("name", ["races", "races_traced"])
def test_a_line_with_one_visit_stalls_for_the_full_length(name: str, tmp_path) -> None:
    if name.endswith("traced"):
        require_tracer()
    _, failure = search_of(getattr(stalled_lines, name))
    assert failure is not None
    assert Site.of_line("test", RACE) in failure.sites
    file = tmp_path / "saved.toml"
    file.write_text(emit(failure.scenario))
    trace = sim.simulate(file).trace
    assert RACE in [stall.event["line"] for stall in trace.of_kind("ProgramStalled")]
    assert "[1] != [1]" in trace.of_kind("ProgramFailed")[0].event["error"]


def test_a_search_tries_each_line(monkeypatch: pytest.MonkeyPatch) -> None:
    faults, run = {}, ExampleJob.__call__

    def noting(job, kinds):
        finished = run(job, kinds)
        faults[None if job.planned.is_baseline else job.planned.own_seed] = finished.run.scenario.mutations
        return finished

    monkeypatch.setattr(ExampleJob, "__call__", noting)
    sites, failure = search_of(stalled_lines.passes)
    assert failure is None
    first = {entry.site.summary: entry.examples[0] for entry in sites.entries}
    assert first[RACE] <= first["stalled_lines.py in prepare: str(number)"]  # that line runs beside no other thread
    assert fault_coverage(sites).lines()[0].endswith(f"Tried a stall at all {len(sites.entries)} lines.")
    assert faults.pop(None) == ()
    stalls = [fault for drawn in faults.values() for fault in drawn]
    assert {(type(fault), fault.delay_ns) for fault in stalls} == {(Stall, MAX_STALL_NS)}
    # There are about 600 points. At a rate that ignores this, the 200 stalls of a fault may end before the threads begin.
    rates = {fault.prob_ppm for fault in stalls if fault.line is None}
    assert rates
    assert all(5_000 < rate < 110_000 for rate in rates)
