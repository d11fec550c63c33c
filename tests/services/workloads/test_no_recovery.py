"""The report of a system that does not recover names the cause, and advises a limit only if that helps."""

import re

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.report.stacks import Stack
from simharness.pytest_plugin.reports import Reports
from simharness.report.artefacts import path_of, with_saved_pass
from simharness.report.failure_text import PropertyFailedError
from simharness.search import session_options
from simharness.search.options import FIX, Options
from simharness.search.session_options import Session
from simharness.services.examination import _stack_rows
from simharness.services.reach import reach_of
from simharness.support.errors import RefusedError
from tests.processes.executable.support import needs
from tests.services.apps import recovery_cases as cases
from tests.services.apps import workload_cases
from tests.services.workloads.test_runs import events, run_of

pytestmark = [pytest.mark.slow, needs()]
NO_HELP = "With `recovery_seconds=16`, it fails too."


def final_report(test, folder, on_failure=lambda _: None, **options):
    with session_options.using(Options(seed=0, directory=str(folder), **options)):
        with pytest.raises(PropertyFailedError) as raised:
            test()
        on_failure(raised.value.failure)
        session = session_options.current()
        report = Reports(session).save_final(raised.value.failure)
        full = report.text(session, is_full=True)
        assert report.text(session).splitlines()[0] == full.splitlines()[0]
        return full, path_of(report.failure, session)


@pytest.mark.parametrize(
    ("name", "headline", "parts"),
    [
        (
            "crashes",
            r"db does not answer the final reads, because it is in a crash loop, and has exited \d times",
            [NO_HELP, "last output of db:", "cannot decode the peer state"],
        ),
        (
            "errors",
            r"db answers the final reads with an error \(ConnectionError: stream not found\)",
            [NO_HELP, "ConnectionError: no leader (", "ConnectionError: stream not found ("],
        ),
        (
            "late",
            "answers the final reads with an error",
            ["With `recovery_seconds=16`, it passes."],
        ),
        (
            "slow",
            "a final read seems slow",
            ["With `timeout_seconds=8`, it passes."],
        ),
        (
            "stuck",
            "db does not answer the final reads .* although it runs",
            [NO_HELP, "db: rebuild_index (recovery_cases.py:", "db: answer (recovery_cases.py:"],
        ),
        (
            "late_with_heartbeat",
            "seems slow",
            ["With `timeout_seconds=8`, it fails too.", "With `recovery_seconds=16`, it passes."],
        ),
        ("named_timeout", r"answers the final reads with an error \(LockTimeoutError", [NO_HELP]),
        ("crashes_twice", "answers the final reads with an error", [NO_HELP]),
        ("without_faults", "^after 4 s in a run without faults, db answers", [NO_HELP]),
    ],
)
def test_the_report_names_the_cause(name, headline, parts, tmp_path):
    report, folder = final_report(getattr(cases, name), tmp_path, shrink_seconds=0)
    page = folder.joinpath("view.html").read_text()
    assert re.search(headline, report.splitlines()[0])
    assert [part for part in parts if part not in report or part.removeprefix("db: ") not in page] == []
    assert ("raise that limit" in report) == (NO_HELP not in parts)


def test_a_fix_loop_makes_no_further_run(tmp_path):
    report, _ = final_report(cases.stuck, tmp_path, shrink_seconds=0, profile=FIX)
    assert not re.search("With `|stacks at the end", report)


def test_a_warm_up_advises_the_limit_that_was_too_low():
    with (
        session_options.using(Options(seed=0)),
        pytest.raises(RefusedError, match=r"seems slow.* after 2.. s, so raise `timeout_seconds`"),
    ):
        cases.slow_client()


def test_the_report_has_the_log_lines_that_the_nearest_pass_lacks(tmp_path):
    failures = []
    report, folder = final_report(cases.searched, tmp_path, failures.append)
    _, _, rest = report.partition("log lines that passing.toml lacks (it has no restart):")
    assert (
        re.findall(r" s  db: (.*)", rest.partition("scenario:")[0])[:1]
        == re.findall(r"replaying \d+ values", report)[:1]
        != []
    )
    assert "starting" not in rest
    known = replace(failures[0], nearest_passes=()).with_discovery(known_from="x")
    renamed = replace(known, scenario=replace(known.scenario, name="renamed"))
    assert with_saved_pass(renamed, Session(Options(directory=str(tmp_path)))).nearest_passes
    assert {verdict.outcome for verdict in sim.simulate(folder / "passing.toml").verdicts} == {"Pass"}


def test_a_pass_counts_its_timeouts():
    run = run_of(workload_cases.restarts_correct, "set")
    operations = events(run, "Operation")
    timeouts = sum("Timeout" in event.get("error", "") for event in operations)
    calls = sum(event["type"] == "invoke" for event in operations)
    assert timeouts
    assert f"{timeouts} of the workload's {calls} operations timed out." in reach_of(run).lines()


def test_the_stack_of_the_stuck_member_leads_even_if_the_failure_names_another():
    forwarding, stuck, idle = (Stack((call,), "thread") for call in ("forward", "rebuild", "accept"))
    stacks = {"db-1": [idle, forwarding], "db-2": [idle, forwarding], "db-3": [idle, stuck]}
    rows = [(row.where, row.text) for row in _stack_rows(stacks, ["db-1"], 0)]
    assert rows[:2] == [("db-3", "rebuild; thread"), ("db-1, db-2", "forward; thread")]
