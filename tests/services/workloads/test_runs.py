"""`world.check_workload` against a small server, with and without its planted bug."""

import re

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.search import session_options
from simharness.search.options import Options
from simharness.simulator.checks.histories.operations import read_operations
from tests.services.apps import workload_cases as cases
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of

pytestmark = pytest.mark.slow


def run_of(test, name):
    scenario = scenario_of(test)
    return sim.simulate(replace(scenario, test=replace(scenario.test, arguments={"name": repr(name)})))


def events(run, kind):
    return [event.event for event in run.trace.of_kind(kind)]


def history_of(run):
    return read_operations((event.host, event.event) for event in run.trace.events)


@pytest.mark.parametrize("name", cases.WORKLOADS)
def test_a_correct_store_passes_through_a_restart(name):
    run = run_of(cases.restarts_correct, name)
    assert (events(run, "ProgramFailed"), len(events(run, "TestReturned"))) == ([], 1)
    history = history_of(run)
    assert any(operation.end is None for operation in history), "no operation has met the outage"
    assert any(first.is_ok and first.start < second.start < first.end for first in history for second in history)


NOTES = {
    "own": "a token is given out twice",
    "register": "not linearizable",
    "async": "not linearizable",
    "set": "an acknowledged write is lost at db",
    "queue": "an acknowledged item is never delivered",
    "lock": "the fencing token does not rise",
    "watch": "the subscribers disagree",
    "list-append": "Incompatible orders",
}


@pytest.mark.parametrize("name", cases.WORKLOADS)
def test_each_workload_finds_a_store_that_forgets(name):
    run = run_of(cases.restarts_forgetful, name)
    (violation,) = events(run, "WorkloadFailed")
    (failure,) = events(run, "ProgramFailed")
    assert NOTES[name] in violation["note"]
    assert failure["error"] == f"AssertionError: {violation['note']}"
    assert len(violation["operations"]) in (2, 3, 4)


def test_a_run_is_deterministic():
    assert run_of(cases.restarts_correct, "async").digest == run_of(cases.restarts_correct, "async").digest


@pytest.mark.nightly
def test_a_search_finds_and_shrinks_the_planted_bug():
    _, failure = search_of(cases.searches_forgetful)
    assert "an acknowledged write is lost" in failure.headline
    assert [fault.mutation.kind for fault in failure.scenario.triggered] == ["restart"]


@pytest.mark.nightly
@pytest.mark.parametrize("name", cases.WORKLOADS)
def test_a_search_raises_no_false_alarm(name):
    with session_options.using(Options(seed=0, examples=40)):
        cases.searches_correct(name=name)


def test_the_newest_claim_names_the_leader():
    run = sim.simulate(scenario_of(cases.names_leaders))
    assert [event["leader"] for event in events(run, "LeaderNamed")] == ["db-1", "db-2", None, "db-1"]
    assert events(run, "FaultsBegan")[0]["has_leader"]
    assert {operation.member for operation in history_of(run)} == {"db-1", "db-2", "db-3"}


@pytest.mark.parametrize("message", cases.MISTAKES)
def test_a_mistake_is_refused(message):
    run = run_of(cases.runs_a_case, message)
    (rejection,) = events(run, "TestRejected")
    assert (rejection["cause"], events(run, "ProgramFailed")) == ("cannot check", [])
    assert message in rejection["reason"]


@pytest.mark.parametrize(
    ("name", "error"),
    [
        (
            "never recovers",
            "ServiceNotReadyError: 3 s after the faults, db does not answer the final reads, because it is powered off$",
        ),
        ("stays read-only", "ServiceNotReadyError: no `write` has succeeded within 3 s after the faults.* read-only"),
        (
            "never writes again",
            "ServiceNotReadyError: no `write` has succeeded within 3 s after the faults. The last error: Timeout",
        ),
        ("has a bug under faults", "^KeyError"),
        ("has a bug after its timeout", "^AssertionError: too late"),
        ("has a bug after its timeout, in a loop", "^AssertionError: too late"),
        ("has a short lease", "^AssertionError: c. gets the lock while c. holds it"),
        ("gives up", "^AssertionError: Inconclusive: .* Raise max_steps"),
        ("catches its violation", "^AssertionError: it is wrong"),
        ("catches its violation, and is rejected", "^AssertionError: it is wrong"),
    ],
)
def test_other_failures(name, error):
    (failure,) = events(run_of(cases.runs_a_case, name), "ProgramFailed")
    assert re.search(error, failure["error"])


@pytest.mark.parametrize("name", ["waits for the lock", "has many clients", "hides its coroutines"])
def test_a_correct_client_passes(name):
    run = run_of(cases.runs_a_case, name)
    assert (events(run, "ProgramFailed"), len(events(run, "TestReturned"))) == ([], 1)


def test_an_error_that_no_outage_explains_is_listed():
    errors = events(run_of(cases.runs_a_case, "gets garbled replies"), "ProgramErrorTolerated")
    assert "JSONDecodeError" in errors[0]["signature"]


def test_each_member_must_accept_writes_unless_followers_do_not():
    (failure,) = events(run_of(cases.has_a_read_only_member, True), "ProgramFailed")
    assert re.search("no `add` has succeeded at db-2 .* read-only.*`followers_write=False`", failure["error"])
    run = run_of(cases.has_a_read_only_member, False)
    assert (events(run, "ProgramFailed"), len(events(run, "TestReturned"))) == ([], 1)


@pytest.mark.parametrize("name", ["is down until the end", "catches its rejection"])
def test_an_outage_of_the_whole_workload_is_inconclusive(name):
    (rejection,) = events(run_of(cases.runs_a_case, name), "TestRejected")
    assert "no `transaction` has succeeded during the faults" in rejection["reason"]


def test_a_client_that_has_not_connected_is_not_closed():
    run = run_of(cases.runs_a_case, "cannot reconnect")
    assert (events(run, "ProgramFailed"), len(events(run, "TestReturned"))) == ([], 1)
    assert any(operation.is_refused for operation in history_of(run))


def test_a_history_without_a_successful_write_is_inconclusive():
    run = run_of(cases.runs_a_case, "refuses all writes")
    (rejection,) = events(run, "TestRejected")
    assert rejection["cause"] == "nothing to judge"
    assert (
        "has succeeded during the faults and the recovery. The last error: Refused: read-only (at db)"
        in rejection["reason"]
    )
    assert any(operation.is_refused for operation in history_of(run))
