"""The nemesis in a service test, and the fault list of a cluster."""

from itertools import islice

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.report.failure_text import PropertyFailedError
from simharness.report.vacuity_text import describe_missed_goals
from simharness.search import session_options
from simharness.search.options import Options
from simharness.services.faults.fault_blocks import forbidden_faults
from simharness.services.faults.long_faults import fault_lengths_ns
from simharness.services.faults.planned_example import Findings, Isolation, Outline, PlanChoices, PlannedExample
from simharness.services.faults.variant_faults import faults_for
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.network import Partition
from simharness.simulator.scenario.faults.peers import Restart, kills_child
from tests.processes.executable.support import needs
from tests.services.apps import flooded, plan_cases, status_cases
from tests.services.test_planner import plan
from tests.services.test_search import search_of

MS = sim.NS_PER_MS
pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _session_without_files():
    with session_options.using(Options()):
        yield


def job_of(test, seed="baseline", **fields):
    return test.searchable().draw(PlannedExample(own_seed=seed, draw_seed=seed, **fields))


def plans_of(test, **fields):
    """Yield finished examples with plans."""
    outline = job_of(test)(KINDS).findings.outline
    for seed in range(1_000):
        yield job_of(test, str(seed), has_random_faults=True, outline=outline, **fields)(KINDS)


def test_an_isolated_member_is_found_at_once():
    with pytest.raises(PropertyFailedError) as raised:
        flooded.keeps_values()
    cut, _heal = raised.value.failure.scenario.triggered
    assert (len(cut.mutation.peers_a), len(cut.mutation.peers_b)) == (1, 2)


def test_the_list_of_a_cluster_has_isolations_and_no_messages_between_members():
    """These members are services with one command."""
    findings = job_of(flooded.has_five_names)(KINDS).findings
    assert findings.outline.cluster == tuple("abcde")
    assert ["".join(isolation.near) for isolation in findings.isolations] == [*"abcde", "ab", "bc", "cd", "de", "ea"]
    assert all(sorted((*item.near, *item.far)) == list("abcde") for item in findings.isolations)
    assert {"test" in (point.visit.peer, point.visit.other_peer) for point in findings.points} == {True}


def test_replicas_that_do_not_talk_are_no_cluster():
    findings = job_of(flooded.has_silent_replicas)(KINDS).findings
    assert (findings.has_returned, findings.outline.cluster, findings.isolations) == (True, (), [])


def test_a_cluster_gets_mostly_plans():
    outline = Outline(cluster=("a", "b"), work_ns=(5,))
    isolations = [Isolation(("a",), ("b",), block, 1) for block in range(20)]
    findings = Findings(has_returned=True, has_effect=True, outline=outline, isolations=isolations)
    _, (_baseline, *examples) = plan(lambda _: findings, 41)
    assert [planned.outline for planned in examples if planned.has_random_faults] == [outline] * 30
    assert [planned.isolation for planned in examples if planned.isolation] == isolations[:10]


@pytest.mark.parametrize("count", [4, pytest.param(60, marks=pytest.mark.nightly)])
def test_plans_pass_correct_code_and_replay(count):
    """A replay knows all faults from the start of their block, whereas the search adds them on the way."""
    for finished in islice(plans_of(flooded.retries), count):
        run = finished.run
        assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]
        assert run.scenario.triggered
        assert not list(forbidden_faults(run.scenario, run.records, run.termination.at_ns))
        assert sim.simulate(run.scenario).digest == run.digest
        assert [(change.peer, change.is_guess) for change in finished.effects.leaders] == [("node-3", False)]


def test_plans_and_the_list_keep_to_the_ranges_and_targets():
    job = job_of(flooded.has_ranges)
    findings = job(KINDS).findings
    listed = [
        faults_for(variant, point.visit, point.nth, findings.blocks[0], job.base)
        for point in findings.points
        for variant in point.variants
    ]
    planned = [finished.run.scenario.triggered for finished in islice(plans_of(flooded.has_ranges), 4)]
    assert listed
    assert [isolation.duration_ns <= 400 * MS for isolation in findings.isolations] == [True]
    for entries in (*listed, *planned):
        for entry, length_ns in fault_lengths_ns(entries, job.base).items():
            assert length_ns <= (30 if isinstance(entry.mutation, Restart) else 400) * MS
    faults = [entry.mutation for entries in planned for entry in entries if entry.mutation.peers_hit()]
    assert {fault.peers_a if isinstance(fault, Partition) else fault.peers_hit() for fault in faults} == {("node-2",)}


def test_plans_begin_at_early_and_at_late_requests():
    are_late = set()
    for finished in islice(plans_of(plan_cases.asks_for_each_letter), 40):
        first = finished.run.scenario.triggered[0]  # each plan has a fault
        if site := first.after.site:
            are_late.add(site.summary > "GET /r")
        if len(are_late) == 2:
            break
    assert are_late == {False, True}


@needs()
@pytest.mark.nightly
@pytest.mark.parametrize(("name", "is_killed"), [("has_children", True), ("has_children_and_no_restarts", False)])
def test_the_plans_of_a_workload_kill_children(name, is_killed):
    plans = plans_of(getattr(status_cases, name), choices=PlanChoices(failover_ms=1_000))
    runs = [finished.run for finished in islice(plans, 2)]
    assert {verdict.outcome for run in runs for verdict in run.verdicts} == {"Pass"}
    assert any(kills_child(entry.mutation) for run in runs for entry in run.scenario.triggered) == is_killed


def test_a_named_event_triggers_faults_after_the_workload():
    for finished in islice(plans_of(flooded.has_a_late_event), 3):
        run = finished.run
        assert {str(entry.after.site) for entry in run.scenario.triggered} == {"node: Later"}
        assert sim.simulate(run.scenario).digest == run.digest


def test_a_function_that_never_names_a_leader_gives_no_pass():
    stats, _ = search_of(flooded.knows_no_leader)
    assert any(
        "named no leader in any example" in line for line in describe_missed_goals(stats.goals, stats.counts.examples)
    )


def test_an_async_function_for_the_leader_runs_in_the_loop_of_the_test():
    run = job_of(flooded.asks_in_its_loop)(KINDS).run
    assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]
    assert [event.event["leader"] for event in run.trace.of_kind("LeaderNamed")] == ["node-3"]


@pytest.mark.parametrize("index", range(len(flooded.MISTAKES)))
def test_a_mistake_in_the_options_fails_the_baseline(index):
    base = job_of(flooded.has_a_mistake).base
    run = sim.simulate(replace(base, test=replace(base.test, arguments={"options": str(index)})))
    assert flooded.MISTAKES[index][1] in run.trace.of_kind("ProgramFailed")[0].event["error"]
