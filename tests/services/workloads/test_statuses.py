"""Statuses, actions and claims of availability, in runs of a small cluster."""

import re

import pytest

import simharness as sim
from simharness.processes.shared.program_events import Excuse
from simharness.services.reach import Reach, reach_of
from simharness.simulator.checks.histories.proof import proof_of
from simharness.support.secret_masks import Secrets
from tests.services.apps import status_cases as cases
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of
from tests.services.workloads.test_runs import events, run_of

pytestmark = pytest.mark.slow

PLANTED = {
    "forgets_its_term": r"the term of db-. falls from \d+ to 0",
    "forgets_its_count": r"the revision of db-. falls from \d+ to \d",
    "resets_its_index": r"the index of db-. falls from",
    "shares_terms": r"term \d+ has two leaders: db-. and db-.",
    "skips_ticks": r"db-. and db-. have different data at revision",
    "keeps_its_old_leader": r"after the faults, the members do not agree on a leader: db-1 \w+.*, db-2 \w+.*, db-3",
    "never_catches_up": r"after the faults, db-. has not caught up: its revision is",
}


def passing(run):
    assert (events(run, "ProgramFailed"), len(events(run, "TestReturned"))) == ([], 1)
    return run


def proof_in(run):
    (proof,) = filter(None, [proof_of(verdict, run.trace.events) for verdict in run.verdicts])
    return proof


def test_a_correct_cluster_gives_each_rule_something_to_judge():
    run = passing(sim.simulate(scenario_of(cases.correct)))
    assert list(reach_of(run).rules.values()) == [1] * 7
    assert len({event["leader"] for event in events(run, "LeaderNamed")}) > 1


@pytest.mark.parametrize("bug", PLANTED)
def test_each_rule_catches_its_bug(bug):
    proof = proof_in(sim.simulate(scenario_of(getattr(cases, bug))))
    assert re.search(PLANTED[bug], proof.note)
    assert re.fullmatch(r"  1\. [\d.]+ s +poll at db-.: status\(\) -> is_leader=.*digest=\d+", proof.lines()[1])


@pytest.mark.nightly
@pytest.mark.parametrize("bug", PLANTED)
def test_a_search_finds_each_bug(bug):
    _, failure = search_of(getattr(cases, f"searches_{bug}"), examples=20, shrink_seconds=0)
    assert re.search(PLANTED[bug], failure.headline)


@pytest.mark.nightly
def test_a_search_finds_a_crash_between_two_file_changes_of_an_action():
    _, failure = search_of(cases.searches_syncs_in_place, examples=60, examples_after_failure=0, shrink_seconds=0)
    assert re.search("the revision of db-. falls", failure.headline)
    assert {entry.mutation.kind for entry in failure.scenario.triggered} > {"slow_disk", "operator_action"}


@pytest.mark.nightly
def test_a_search_finds_a_crash_in_an_action_and_names_the_setting_that_it_needs():
    _, failure = search_of(cases.searches_compacts_in_place, examples=30, examples_after_failure=0)
    faults = [entry.mutation for entry in failure.scenario.triggered if not entry.mutation.is_end(failure.scenario)]
    assert re.search("the revision of db-. falls", failure.headline)
    assert [fault.describe() for fault in faults[:1]] == ["action compact"]
    assert len(faults) == 2
    assert failure.notes[0].startswith("drawn settings: BATCH=1. ")


@pytest.mark.nightly
def test_a_pass_says_what_it_has_reached():
    result, failure = search_of(cases.searches_correct, examples=30)
    assert failure is None
    assert result.hits.by_kind["operator_action"] > 1
    actions, settings, rules = result.fault_list.reach.lines()
    assert re.fullmatch(r"Actions that took effect: compact \d+, take_over \d+\.", actions)
    assert re.fullmatch(r"Drawn settings \(examples\): BATCH=1 \(\d+\), COLOUR=red \(\d+\)\.", settings)
    assert rules.startswith("Rules that held: no term falls, ")


@pytest.mark.parametrize("message", cases.MISTAKES)
def test_a_mistake_is_refused(message):
    run = run_of(cases.runs_a_case, message)
    (rejection,) = events(run, "TestRejected")
    assert (rejection["cause"], events(run, "ProgramFailed")) == ("cannot check", [])
    assert message in rejection["reason"]


def test_an_upgrade_needs_two_programs():
    (failure,) = events(run_of(cases.runs_a_case, "upgrades one program"), "ProgramFailed")
    assert "Upgrade needs a service whose program is drawn" in failure["error"]


def test_a_user_adds_rules_and_actions():
    reach = reach_of(passing(run_of(cases.runs_a_case, "own rules")))
    assert (reach.rules["no_member_leads_twice"], reach.rules["has_no_case"]) == (1, 0)
    assert (reach.actions, reach.action_errors) == ({"take_over": 1}, {"take_over": "Refused: it leads already"})
    proof = proof_in(run_of(cases.runs_a_case, "breaks an own rule"))
    assert (proof.note, len(proof.operations)) == ("db-1 leads again", 2)


def test_a_removal_with_an_unknown_outcome_is_repeated_and_undone():
    run = passing(run_of(cases.runs_a_case, "replaces"))
    assert [event["fault"]["kind"] for event in events(run, "FaultInjected")] == [
        "operator_action"
    ]  # the member keeps running
    (failure,) = events(run_of(cases.runs_a_case, "cannot add"), "ProgramFailed")
    assert "`add_member('db-1')` has not succeeded within 6 s after the faults" in failure["error"]


def test_a_preset_waits_for_a_slow_member():
    reach = reach_of(passing(run_of(cases.runs_a_case, "has a slow member")))
    assert (reach.rules["one leader in the end"], list(reach.actions)) == (1, ["replace_member"])


@pytest.mark.parametrize("case", ["no replace_member", "no add_member"])
def test_a_client_turns_off_a_replacement_by_any_of_its_names(case):
    assert reach_of(passing(run_of(cases.runs_a_case, case))).actions == {}


def test_a_replacement_by_hand_gets_time_to_recover():
    passing(run_of(cases.runs_a_case, "adds late"))


@pytest.mark.parametrize("case", ["the removed member exits", "the removal is unknown"])
def test_a_removed_member_may_exit(case):
    run = passing(run_of(cases.runs_a_case, case))
    assert Excuse.REMOVAL in [event["excuse"] for event in events(run, "ProgramErrorTolerated")]


@pytest.mark.parametrize("case", ["all refuse the removal", "exits before its removal"])
def test_a_refused_removal_excuses_no_exit(case):
    (failure,) = events(run_of(cases.runs_a_case, case), "ProgramFailed")
    assert re.search("db-2 has exited, although db-1 refused to remove it: .*status 1", failure["error"])


@pytest.mark.parametrize("case", ["the removed member crashes", "another member exits"])
def test_a_removal_excuses_nothing_else(case):
    (failure,) = events(run_of(cases.runs_a_case, case), "ProgramFailed")
    assert re.search("ZeroDivisionError|status 1", failure["error"])


def test_each_group_has_its_own_leader():
    run = passing(run_of(cases.runs_a_case, "sharded"))
    leaders = {event["group"]: event["leader"] for event in events(run, "LeaderNamed")}
    assert leaders == {"all": "db-1", "db-1": "db-1", "db-2": "db-2", "db-3": "db-3"}


@pytest.mark.parametrize(
    ("name", "is_judged"), [("available", 1), ("without a majority", 0), ("despite its only dependency", 0)]
)
def test_availability_is_claimed_only_while_enough_peers_are_up(name, is_judged):
    assert reach_of(passing(run_of(cases.runs_a_case, name))).rules["available during faults"] == is_judged


@pytest.mark.parametrize(
    ("name", "note"),
    [
        ("blocked", "no write succeeds for more than 2 s"),
        ("loses its group", "db-1 no longer reports a status in group g"),
        ("all lose their group", "db-1 no longer reports a status in group g"),
        ("follows an outsider", "in group b do not agree on a leader: db-2 follows db-1"),
        ("never leads", "do not agree on a leader: db-1 does not lead"),
    ],
)
def test_silence_is_no_pass(name, note):
    assert note in proof_in(run_of(cases.runs_a_case, name)).note


def test_a_leader_may_be_named_with_its_port():
    assert reach_of(passing(run_of(cases.runs_a_case, "follows a port"))).rules["one leader in the end"] == 1


def test_a_rule_that_one_example_doubts_has_not_held():
    reach = Reach(rules={"available": 1, "other": 1})
    reach.add(Reach(rules={"available": 1}, doubts={"available": "a pause"}))
    assert list(reach.lines()) == ["In doubt: available; a pause.", "Rules that held: other."]


def test_an_error_is_masked_before_it_is_cut(monkeypatch):
    value = "Zq8xK2mPv7Lw4Rt9Yb3N"
    monkeypatch.setattr("simharness.services.reach.known_secrets", lambda: Secrets((("TOKEN", value),)))
    (gap,) = Reach(actions={"compact": 0}, action_errors={"compact": "." * 70 + value}).gaps()
    assert value[:4] not in gap


def test_a_majority_that_takes_no_write_fails():
    proof = proof_in(run_of(cases.runs_a_case, "unavailable"))
    assert proof.note == "no write succeeds for more than 3 s, although no fault hits db-2, db-3"
    assert {recorded.operation.member for recorded in proof.operations} == {"db-2", "db-3"}


@pytest.mark.nightly
def test_a_search_tests_a_claim_of_availability():
    _, failure = search_of(cases.searches_unavailable, examples=20, shrink_seconds=0)
    assert "no write succeeds for more than 5 s" in failure.headline
    result, failure = search_of(cases.searches_available, examples=20)
    assert (failure, result.fault_list.reach.rules["available during faults"] > 3) == (None, True)
