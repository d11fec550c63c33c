"""The report of a trial, from data alone."""

from unittest.mock import MagicMock

import pytest

from simharness.report.story.short_text import height
from simharness.report.story.trial_report import TrialReport, named_requests, trial_report
from simharness.report.story.trial_rows import ReportRow, rows_of, short_sql, sqlite_calls
from simharness.search.program_report import ignored_errors
from simharness.services.consistency.conductor import TrialConductor
from simharness.services.consistency.oracle import Oracle
from simharness.simulator.engine.call_trace import Request
from simharness.simulator.process_formats.consistency import (
    ConsistencyTrial,
    Inconsistency,
    RowDifference,
    SerialResult,
)
from simharness.simulator.process_formats.interactions import Interaction, RequestEffect, Site
from simharness.simulator.process_formats.program_events import PROGRAM_ERROR_TOLERATED, Excuse
from simharness.simulator.process_formats.service_test import FAULTS_BEGAN
from simharness.simulator.scenario.checks import Event

PAIR = ConsistencyTrial(requests=(1, 2))


def call(start, end, connection=0, text="UPDATE t SET n = 1", route="web db"):
    client, server = route.split()
    effect = RequestEffect.READ if text.startswith("SELECT") else RequestEffect.WRITE
    return Request(client, server, start, text, effect, "200 OK", replied_at_ns=end, connection=connection)


def post(start, end, path):
    return call(start, end, text=f"POST {path}", route="test web")


def finding(*requests):
    rows = [
        RowDifference(table="t", key={"id": str(n)}, actual={"n": "1"}, expected={"n": "2" * 90}) for n in range(20)
    ]
    serial = [SerialResult(order=[0, 1], rows=rows), SerialResult(order=[1, 0], rows=rows)]
    return Inconsistency(
        requests=[*requests], statuses=[200, 200], fault=None, serial=serial, differences=["x" * 300], signature=""
    )


@pytest.mark.parametrize(
    ("calls", "senders"),
    [
        pytest.param([call(5, 80, 1), call(20, 22, 2), call(85, 86, 1)], ["A", "B", "A"], id="hold"),
        pytest.param([call(20, 22, 1), call(20, 22, 2)], ["web connection A", "web connection B"], id="both open"),
        pytest.param([call(5, 6, 1), call(20, 22, 1)], ["web connection A"] * 2, id="pool"),
        pytest.param([call(5, 6, 1)._replace(keeps_locks=True), call(20, 22, 1)], ["A", "A"], id="transaction"),
        pytest.param([call(5, 6, 1), call(200, 202, 1)], ["web connection A"] * 2, id="background thread"),
        pytest.param([call(5, 6, route="worker db")], ["worker"], id="worker"),
        pytest.param([call(2, 90, 1, "POST /a", "web app"), call(5, 6, 2, route="app db")], ["A"], id="proxy"),
        pytest.param([call(n, n + 1, 1, "SELECT n FROM t", "worker db") for n in (200, 300)], ["worker"], id="polls"),
    ],
)
def test_a_statement_names_its_request_only_without_doubt(calls, senders):
    sent = {"A": post(0, 100, "/a"), "B": post(10, 50, "/b")}
    assert [step.sender for step in rows_of(calls, sent, ["t"], [])] == senders


def test_a_held_statement_of_sqlite_runs_after_its_hold():
    site = Site(service="web", type="statement", other="web", summary="COMMIT")
    visit = Interaction(site=site, peer="web", other_peer="web", effect=RequestEffect.WRITE, text="COMMIT").as_event()
    hold = {"kind": "Mutation", "mutation": {"kind": "stall", "peer": "web", "delay_ns": 70}}
    events = [Event(0, at_ns, "web", event["kind"], event) for at_ns, event in ((5, visit), (5, hold), (9, visit))]
    assert [call.replied_at_ns for call in sqlite_calls(events, [])] == [75, 9]


@pytest.mark.parametrize(("start", "is_shown"), [(2, True), (60, False)])
def test_overlapping_transactions_show_their_conflict_on_another_table(start, is_shown):
    def transaction(at, *texts):
        calls = [call(at + 2 * n, at + 2 * n + 1, at, text) for n, text in enumerate(("BEGIN", *texts, "COMMIT"))]
        return [one._replace(keeps_locks=one.text != "COMMIT") for one in calls]

    calls = transaction(1, "SELECT n FROM users", "SELECT n FROM parents", "INSERT INTO t VALUES (1)")
    calls += transaction(start, "SELECT n FROM users", "SELECT n FROM t", 'DELETE FROM "parents"')
    text = str([step.text for step in rows_of(calls, {"A": post(0, 100, "/a")}, ["t"], [])])
    assert (text.count("parents"), text.count("users")) == (2 * is_shown, 0)


@pytest.mark.parametrize("error", ["", "UNIQUE constraint failed: t.n"], ids=["server", "SQLite"])
@pytest.mark.parametrize("room", [0, 50])
def test_a_short_report_shows_the_reads_before_a_rejected_write(error, room):
    texts = ["SELECT n FROM users", "UPDATE log SET n = 1"] * 9 + ["SELECT n FROM t", "INSERT INTO t VALUES (1)"] * 2
    calls = [call(n, n + 1, text=text) for n, text in enumerate(texts, 1)]
    calls[-1] = calls[-1]._replace(is_error=not error)
    report = TrialReport(PAIR, None, rows=[*rows_of(calls, {"A": post(0, 100, "/a")}, [], [], error)])
    assert [str(report.lines(room)).count(part) for part in ("FROM t", "INTO t", "users")] == [2, 2, 0]
    assert "users" in str(report.lines())


def test_observe_shows_the_calls_that_are_not_sql():
    calls = [call(1, 2), call(3, 4, 1, "INCR n", "web redis")]
    assert [step.text for step in rows_of(calls, {}, ["observe"], [])] == ["redis: INCR n -> 200 OK"]


def test_a_trial_that_fails_by_an_error_shows_its_statuses(monkeypatch):
    calls = [post(0, 90, "/a"), post(1, 91, "/a")._replace(reply="500"), *(call(n, n + 1) for n in range(2, 30))]
    monkeypatch.setattr("simharness.report.story.trial_report.requests_of", lambda _: calls)
    run = MagicMock(end_ns=100)
    run.trace.scenario.test.consistency = PAIR
    run.trace.of_kind = lambda kind: [Event(0, 0, "test", kind, {})] * (kind == FAULTS_BEGAN)
    assert [line.partition("is answered ")[2] for line in trial_report(run).lines(0)[-3:-1]] == ["200 OK", "500"]


def test_simultaneous_requests_are_numbered_by_name():
    sent = [post(0, 9, "/b/7?x"), post(0, 9, "/a")]
    assert named_requests(sent, PAIR, finding("POST /a", "POST /b/*"))["request 1"] == sent[1]
    assert "request 1" not in named_requests([sent[1]] * 2, PAIR, finding("POST /a", "POST /a #2"))


@pytest.mark.parametrize(
    ("sql", "short"),
    [
        ('SELECT "t"."LONG", "t"."n" FROM "t" WHERE "t"."id" = 1.5', "SELECT n, ... FROM t WHERE id = 1.5"),
        (
            "UPDATE `t` SET `LONG` = ', n WHERE ', `n` = f(1, 2) WHERE a = 'b.c'",
            "UPDATE t SET n = f(1, 2), ... WHERE a = 'b.c'",
        ),
        (
            "INSERT INTO t (LONG, n) VALUES (f(1, 2), 3) RETURNING id",
            "INSERT INTO t (n, ...) VALUES (3, ...) RETURNING id",
        ),
    ],
)
def test_long_statements_keep_the_columns_that_differ(sql, short):
    assert short_sql(sql.replace("LONG", "c" * 70), ["n"]) == short


@pytest.mark.parametrize("start", ["INSERT INTO", "  UPDATE", "DELETE FROM", f"SELECT {'c' * 40} FROM"])
@pytest.mark.parametrize("reply", ["", " -> ERROR 23505: duplicate key"])
def test_a_cut_statement_keeps_its_table_and_the_start_of_its_error(start, reply):
    step = ReportRow(0, "web connection A", f"{start} {'t' * 24} {'x' * 90}{reply} {'y' * 90}", is_error=bool(reply))
    line = TrialReport(PAIR, None, rows=[step]).lines(28)[-1]
    assert ("t" * 24 in line, reply in line, height([f"  {line}"])) == (True, True, 1)


def test_a_short_report_keeps_the_important_step_and_the_whole_accept():
    steps = [*(ReportRow(n, "request 1", "y" * 500, rank=2) for n in range(50)), ReportRow(60, "request 2", "COMMIT")]
    lines = TrialReport(PAIR, finding("POST /a", "POST /b"), rows=steps).lines(28)
    assert height(f"  {line}" for line in lines) <= 28
    assert "  request 2  COMMIT" in lines
    assert lines[-1] == f'  accept=["{"x" * 300}"]'


@pytest.mark.parametrize("key", [{}, {"id": "4"}, {"name": "k" * 200}])
@pytest.mark.parametrize("column", ["first_published_at", "c" * 63])
def test_a_short_report_names_the_whole_column(key, column):
    found = finding("POST /a", "POST /b")
    found.serial[0].rows[:] = [
        RowDifference(table="cms_page", key=key, actual={column: "1" * 90}, expected={column: "2" * 90})
    ]
    assert any(line.startswith(f"cms_page.{column} ") for line in TrialReport(PAIR, found).lines(28))


def test_a_short_report_shows_where_long_values_differ():
    found, (actual, expected) = finding("POST /a", "POST /b"), [{"n": n.center(90, "/")} for n in ("news", "blog")]
    found.serial[0].rows[:] = [RowDifference(table="t", key={}, actual=actual, expected=expected)]
    assert any("...news" in line and "...blog" in line for line in TrialReport(PAIR, found).lines(28))


def test_the_cut_off_is_not_an_ignored_error():
    assert not ignored_errors([("test", {"kind": PROGRAM_ERROR_TOLERATED, "excuse": Excuse.CUT_OFF.value})])


def test_a_serial_error_excuses_no_other_caller_of_its_line():
    def failure(caller, row):
        text = f'  File "app.py", line {caller}, in view\n  File "app.py", line 2, in query\nKeyError: {row}'
        return {"kind": "ProgramFailed", "signature": "KeyError at app.py:2", "traceback": text}

    serial, trial = TrialConductor(), TrialConductor()
    serial._recorder.has_cut = trial._recorder.has_cut = True
    serial.review("web", failure(10, row=1))
    trial.oracle = Oracle(title="", names=[], errors=serial.observation([]).errors)
    assert trial.review("web", failure(10, row=2))["excuse"] == Excuse.ALSO_SERIAL
    assert "excuse" not in trial.review("web", failure(11, row=1))
