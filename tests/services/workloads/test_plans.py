"""The examples of a workload: probes, dense plans, old starts and destructive faults."""

from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.search import session_options
from simharness.search.nemesis.minority import Minority
from simharness.search.nemesis.plans import kinds_of_turn, turns_per_round
from simharness.search.options import Options
from simharness.services.fault_coverage import fault_coverage
from simharness.services.faults.fault_blocks import forbidden_faults
from simharness.services.faults.planned_example import Findings, Isolation, Outline, PlanChoices, WorkloadOutline
from simharness.services.faults.variant_faults import IN_FLIGHT_NS
from simharness.services.shared.service_table import WorkloadPace
from simharness.services.shared.world_requests import DEFAULT_FAULTS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from tests.services.apps import plan_cases as cases
from tests.services.test_nemesis import job_of
from tests.services.test_planner import plan

S = sim.NS_PER_S
MEMBERS = ("db-1", "db-2", "db-3")


@pytest.fixture(autouse=True)
def _session_without_files():
    with session_options.using(Options()):
        yield


def search(count, *, failover_ns=3 * S, cluster=MEMBERS, seconds=0, block=(), **options):
    """Plan for a made-up system, whose failover shows in each isolation that is long enough."""
    isolations = [Isolation((member,), MEMBERS, 0, 10 * S) for member in cluster]
    outline = Outline(cluster, (4 * S,), WorkloadOutline(seconds * S, leader="db-2" if cluster else None))

    def run(planned):
        is_seen = planned.isolation and planned.isolation.duration_ns > failover_ns
        return Findings(
            has_returned=True,
            outline=outline,
            isolations=isolations,
            blocks=[{"outage_ns": 70 * S, "faults": DEFAULT_FAULTS, "workload": 0, **dict(block)}],
            failovers_ns=[failover_ns] if is_seen else [],
        )

    return plan(run, count, **options)


def planned_examples(count, **options):
    return search(count, **options)[1]


@pytest.mark.parametrize(
    ("cluster", "line"),
    [
        (MEMBERS, "The workload ran 11 plans, 2 after an old start. A failover took about 3000 ms."),
        ((), "The workload ran 13 plans, 2 after an old start. No failover was measured."),
    ],
)
def test_the_summary_has_the_plans_and_the_failover(cluster, line):
    fault_list, _ = search(14, cluster=cluster, shares_starts=True)
    assert line in fault_coverage(fault_list).lines()


@pytest.mark.parametrize(
    ("failover_seconds", "probes", "assumed_ms"), [(3, [10], 3_000), (30, [10, 70], 30_000), (99, [10, 70], 2_000)]
)
def test_probes_isolate_the_leader_until_a_failover_shows(failover_seconds, probes, assumed_ms):
    _baseline, *examples = planned_examples(6, failover_ns=failover_seconds * S)
    isolations = [planned.isolation for planned in examples if planned.isolation]
    assert [(isolation.near, isolation.duration_ns // S) for isolation in isolations] == [
        (("db-2",), n) for n in probes
    ]
    plans = examples[len(probes) :]
    assert {planned.choices.failover_ms for planned in plans} == {assumed_ms}
    assert all(planned.pace.work_ns > 4 * assumed_ms * sim.NS_PER_MS for planned in plans)


def test_a_single_server_gets_plans():
    _baseline, *examples = planned_examples(25, cluster=())
    assert [planned.choices.turn for planned in examples] == list(range(24))


def test_a_search_for_all_faults_takes_the_list_first():
    _baseline, _probe, *examples = planned_examples(5, favours_list=True)
    assert [planned.isolation.near for planned in examples] == [(member,) for member in MEMBERS]


def test_the_seconds_of_the_test_stay():
    assert {planned.pace.work_ns for planned in planned_examples(20, seconds=7) if planned.pace} == {0}


@pytest.mark.parametrize(
    ("block", "is_shortened"),
    [
        ({}, True),
        ({"outage_ns": 5 * S}, False),
        ({"faults": ["latency_spike"]}, False),
        ({"faults": ["restart"], "ranges": {"down_ms": [100]}}, False),
        ({"faults": ["restart"], "ranges": {"duration_ms": [100]}}, True),
    ],
)
def test_calls_time_out_early_only_if_the_faults_make_them_time_out_anyway(block, is_shortened):
    examples = planned_examples(20, block=block)
    assert any(planned.pace.timeout_ns for planned in examples if planned.pace) == is_shortened


def test_old_starts_are_equal_until_their_faults_and_long_outages_come_late():
    examples = planned_examples(40, shares_starts=True)
    old = [planned for planned in examples if planned.pace and planned.pace.age_ns]
    assert len(old) > 3
    assert len({(planned.start, planned.draw_seed, replace(planned.pace, work_ns=0)) for planned in old}) == 1
    assert len({planned.own_seed for planned in old}) == len(old)
    long = [(index, planned) for index, planned in enumerate(examples) if planned.choices.long_outage_ms]
    assert [planned.choices.long_outage_ms for _, planned in long] == [20_000, 70_000, 40_000]
    assert all(index > 10 and planned.pace.work_ns > planned.choices.long_outage_ms * 10**6 for index, planned in long)


@given(st.lists(st.sampled_from(DEFAULT_FAULTS), min_size=1, unique=True), st.integers(0, 50), st.booleans())
def test_the_turns_of_a_round_have_each_kind_once(kinds, number, by_weight):
    count = turns_per_round(kinds)
    turns = [kinds_of_turn(kinds, number * count + turn, 1, by_weight=by_weight) for turn in range(count)]
    assert sorted(kind for due in turns for kind in due) == sorted(kinds)
    assert max(map(len, turns)) <= 3


def test_short_searches_do_not_all_leave_out_the_same_kinds():
    firsts = [kinds_of_turn(DEFAULT_FAULTS, 0, seed, by_weight=False) for seed in range(30)]
    assert {kind for kinds in firsts for kind in kinds} == set(DEFAULT_FAULTS)


@given(st.integers(1, 7), st.lists(st.integers(0, 6)))
def test_a_minority_is_never_exceeded(size, numbers):
    minority = Minority({**{str(number): "db" for number in range(size)}, "api": "api"})
    asked = [str(number % size) for number in numbers]
    hit = {minority.redirect(peer) for peer in asked}
    assert len(hit) == min(len(set(asked)), max(1, (size - 1) // 2))
    assert minority.redirect("api") in (hit or {"api"})  # it may hold another copy


@given(st.integers(1, 4), st.lists(st.sampled_from("abcde")))
def test_a_limit_counts_the_peers_of_all_services(limit, asked):
    minority = Minority({peer: peer for peer in "abcde"}, limit)
    assert len({minority.redirect(peer) for peer in asked}) == min(len(set(asked)), limit)


def dense_plans(test, pace=WorkloadPace(work_ns=12 * S, timeout_ns=S), long_outage_ms=0):  # noqa: B008  # it is frozen
    outline = job_of(test)(KINDS).findings.outline
    for turn in range(100):
        choices = PlanChoices(turn, failover_ms=1_500, long_outage_ms=long_outage_ms)
        yield job_of(test, str(turn), has_random_faults=True, outline=outline, choices=choices, pace=pace)(KINDS)


def faults_of(finished):
    scenario = finished.run.scenario
    return [entry.mutation for entry in scenario.triggered if not entry.mutation.is_end(scenario)]


def time_of(run, kind):
    return run.trace.of_kind(kind)[0].at_ns


@pytest.mark.slow
@pytest.mark.parametrize(
    ("test", "seconds"),
    [(cases.fails_over_quickly, 1), pytest.param(cases.fails_over_slowly, 14, marks=pytest.mark.nightly)],
)
def test_the_measured_failover_follows_the_timeout_of_the_system(test, seconds):
    searchable = test.searchable()
    planner = searchable.planner(0)
    while not (planned := next(planner.examples())).has_random_faults:
        planner.tell(searchable.draw(planned)(KINDS).findings)
    assert seconds * 1_000 <= planned.choices.failover_ms <= seconds * 1_000 + 1_500


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, pytest.param(40, marks=pytest.mark.nightly)])
def test_dense_plans_pass_correct_code_and_replay_from_their_files(count):
    kinds = set()
    changes = 0
    for finished in islice(dense_plans(cases.fails_over_quickly), count):
        run = finished.run
        assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]
        assert not list(forbidden_faults(run.scenario, run.records, run.termination.at_ns))
        assert sim.simulate(loads(emit(run.scenario), KINDS)).digest == run.digest
        assert round((time_of(run, "WorkloadEnded") - time_of(run, "FaultsBegan")) / S) == 12
        assert time_of(run, "FaultsEnded") - time_of(run, "WorkloadEnded") < 15 * S
        kinds |= {fault.kind for fault in faults_of(finished)}
        changes += len(finished.effects.leaders) - 1
    assert kinds >= {kind for turn in range(count) for kind in kinds_of_turn(DEFAULT_FAULTS, turn, 0, by_weight=True)}
    assert changes >= 2 * count


@pytest.mark.slow
@pytest.mark.nightly
def test_faults_continue_during_a_long_outage_after_an_old_start():
    pace = WorkloadPace(age_ns=40 * S, work_ns=25 * S)
    finished = next(dense_plans(cases.fails_over_quickly, pace, long_outage_ms=20_000))
    run = finished.run
    began_ns = time_of(run, "FaultsBegan")
    assert began_ns > 40 * S
    assert any(30 * S < event.at_ns < 40 * S for event in run.trace.of_kind("Operation"))
    assert finished.findings.longest_outage_ns >= 20 * S
    assert any(began_ns + 10 * S < fault.at_ns < began_ns + 20 * S for fault in finished.effects.effective)
    assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]


@pytest.mark.slow
def test_corruption_keeps_to_one_member_which_may_refuse_to_start():
    has_refused = False
    for finished in islice(dense_plans(cases.is_corrupted), 2):
        assert len({fault.peer for fault in faults_of(finished)}) == 1
        assert finished.findings.has_returned
        has_refused |= bool(finished.run.trace.of_kind("ProgramErrorTolerated"))
    assert has_refused


@pytest.mark.slow
@pytest.mark.nightly
def test_corruption_hits_the_first_leader_and_others():
    victims = {faults_of(finished)[0].peer for finished in islice(dense_plans(cases.is_corrupted), 8)}
    assert {"db-1"} < victims


@pytest.mark.slow
@pytest.mark.nightly
def test_a_workload_fails_if_corruption_silences_its_only_member():
    plans = islice(dense_plans(cases.has_its_only_member_corrupted), 8)
    failures = next(filter(None, (finished.run.trace.of_kind("WorkloadFailed") for finished in plans)))
    assert "db-1 does not answer after the corruption of a file" in failures[0].event["note"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("test", "note"),
    [
        (cases.lacks_data_and_reads_slowly, "an acknowledged write is lost at db-1"),
        (cases.lacks_data_and_then_refuses, "db-1 does not answer the final reads"),
    ],
)
def test_a_corrupted_member_is_not_excused_once_it_has_answered_with_missing_data(test, note):
    (failure,) = job_of(test)(KINDS).run.trace.of_kind("WorkloadFailed")
    assert note in failure.event["note"]


@pytest.mark.slow
def test_a_fault_that_ends_a_rest_follows_the_reply_that_has_ended_it():
    def follows_earlier_reply(entry):
        is_at_cue = entry.after.delay_ns % sim.NS_PER_MS == IN_FLIGHT_NS
        return entry.after.site is not None and entry.after.site.type == "reply" and not is_at_cue

    runs = (finished.run for finished in islice(dense_plans(cases.is_restarted), 4))
    run = next(run for run in runs if any(map(follows_earlier_reply, run.scenario.triggered)))
    assert sim.simulate(loads(emit(run.scenario), KINDS)).digest == run.digest


@pytest.mark.slow
def test_slow_faults_of_the_user_do_not_pile_up():
    run = next(dense_plans(cases.has_a_slow_fault)).run
    ends = [*run.trace.of_kind("FaultApplied"), *run.trace.of_kind("FaultWithoutEffect")]
    assert len(ends) >= 3
    assert max(end.at_ns for end in ends) < time_of(run, "WorkloadEnded") + 2 * 4 * S


@pytest.mark.slow
@pytest.mark.nightly
def test_a_test_can_ask_for_more_corruption():
    finished = next(
        each
        for each in dense_plans(cases.is_corrupted_everywhere)
        if len({fault.peer for fault in faults_of(each)}) > 1
    )
    run = finished.run
    assert {type(fault) for fault in faults_of(finished)} == {DiskCorruption}
    assert not list(forbidden_faults(run.scenario, run.records, run.termination.at_ns))
    # A saved failure no longer counts once its test has stopped asking.
    stricter = sim.simulate(
        replace(run.scenario, test=replace(run.scenario.test, function=f"{cases.__name__}:is_corrupted"))
    )
    assert list(forbidden_faults(stricter.scenario, stricter.records, stricter.termination.at_ns))


@pytest.mark.slow
@pytest.mark.nightly
def test_power_cuts_hit_a_minority_in_some_examples_and_more_in_others():
    counts = set()
    for finished in islice(dense_plans(cases.loses_power), 6):
        counts.add(len({fault.peers for fault in faults_of(finished) if isinstance(fault, Restart)}))
    assert {1, 3} <= counts


@pytest.mark.slow
def test_a_final_read_may_take_longer_than_other_calls():
    run = job_of(cases.reads_slowly, pace=WorkloadPace(work_ns=10 * S))(KINDS).run
    assert [event.event["error"] for event in run.trace.of_kind("Operation") if "error" in event.event][:1] == [
        "TimeoutError: no result in 5 s"
    ]
    assert [verdict.outcome for verdict in run.verdicts] == ["Pass"]
