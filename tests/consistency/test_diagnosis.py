"""The conflicting statements and the names of anomalies, from data alone. `trial_scripts.py` explains the scripts."""

from dataclasses import replace

import pytest
from msgspec import structs

from simharness.consistency.findings.diagnosis import cause_of
from simharness.consistency.findings.trial_log import calls_of, first_error
from simharness.consistency.formats import AnswerDifference
from simharness.processes.protocols.packet_reading import Request
from simharness.processes.shared.interactions import RequestEffect
from simharness.processes.shared.statement_origins import CodeLine, StatementOrigin
from tests.consistency.trial_scripts import changed, crash, extra, missing, race

LOST_UPDATE = """
    1 SELECT * FROM t WHERE id = 1 -> SELECT 1 (id=1, n=0)
    2 UPDATE t SET n = 5 WHERE id = 1
    1 UPDATE t SET m = 1, n = 0 WHERE id = 1
"""
DUPLICATE = """
    1 SELECT id FROM t WHERE name = 'a' -> SELECT 0
    2 INSERT INTO t (name) VALUES ('a')
    1 INSERT INTO t (name) VALUES ('a')
"""
STALE = """
    1 SELECT used FROM tokens WHERE id = 1
    2 UPDATE tokens SET used = true WHERE id = 1
    1 INSERT INTO gifts VALUES (1)
"""
SESSION = """
    1 GET session:12
    2 SET session:12 a
    1 SET session:12 b
"""
SKEW = """
    1 SELECT n FROM t WHERE id = 1
    2 UPDATE t SET n = n - 1 WHERE id = 1
    2 UPDATE t SET n = n + 1 WHERE id = 2
    1 SELECT n FROM t WHERE id = 2
"""
PAID_ALONE = """
    1! UPDATE orders SET paid = 1 WHERE paid = 0 -> UPDATE 1
    2 UPDATE orders SET paid = 1 WHERE paid = 0 -> UPDATE 0
"""
STARTS_OVER = """
    1! INSERT INTO orders VALUES (1)
    2 INSERT INTO orders VALUES (2)
    2 INSERT INTO lines VALUES (2)
"""
DEADLOCK = """
    1 BEGIN
    2 BEGIN
    1 UPDATE b SET n = 1
    2 UPDATE a SET n = 1
    1 UPDATE a SET n = 1 -> ERROR
    2 UPDATE b SET n = 1
"""
UNDONE = """
    1 SELECT n FROM t WHERE id = 1
    2 BEGIN
    2 SAVEPOINT "s1"
    2 UPDATE t SET n = 5 WHERE id = 1
    2 ROLLBACK TO SAVEPOINT "s1"
    2 COMMIT
    1 UPDATE t SET n = 0 WHERE id = 1
"""
UPSERT = "INSERT INTO t (id, n) VALUES (1, 2) ON CONFLICT (id) DO UPDATE SET n = EXCLUDED.n -> INSERT 0 1"
N = changed("t", "n")


def with_last_read(query):
    return LOST_UPDATE.replace("1 UPDATE", f"1 {query}\n1 UPDATE")


def lines_of(cause):
    return [step.line.line for step in cause.steps if step.line]


@pytest.mark.parametrize(
    ("log", "title", "lines"),
    [
        (race(LOST_UPDATE, N), "Lost update of t.n", [1, 2, 3]),
        (race(LOST_UPDATE, changed("shop.t", "n.credit")), "Lost update of t.n", [1, 2, 3]),
        (race(f"1 SELECT n FROM t WHERE id = 1\n2 {UPSERT}\n1 {UPSERT}", N), "Lost update of t.n", [1, 2, 3]),
        (race(with_last_read("SELECT * FROM t WHERE name = 'b'"), N), "Lost update of t.n", [1, 2, 4]),
        (race(DUPLICATE, extra("t")), "Check-then-insert on t", [1, 2, 3]),
        (crash(PAID_ALONE, missing("parcels")), "Partial write in POST /a", [1]),
    ],
)
def test_a_plain_anomaly_has_its_name_its_statements_and_advice(log, title, lines):
    cause = cause_of(log)
    assert (cause.title, lines_of(cause)) == (title, lines)
    assert cause.usual_fix


@pytest.mark.parametrize(
    "log",
    [
        pytest.param(race(LOST_UPDATE.replace("5 WHERE id = 1", "5 WHERE id = 2"), N), id="another row"),
        pytest.param(race(LOST_UPDATE.replace("*", "m"), N), id="another column"),
        pytest.param(race(LOST_UPDATE.replace("*", "count(*)"), N), id="a count"),
        pytest.param(race(LOST_UPDATE.replace("id", "k").replace("5 WHERE k = 1", "5 WHERE k = 2"), N), id="no key"),
        pytest.param(race(LOST_UPDATE.replace("2 UPDATE", "2 BEGIN\n2 UPDATE") + "2 ROLLBACK", N), id="rolled back"),
        pytest.param(race(LOST_UPDATE.replace("5 WHERE id = 1", "5 -> OK, 0 rows affected"), N), id="no row changed"),
        pytest.param(race(LOST_UPDATE.replace("n = 0", "n = n + 1"), N), id="an increment in SQL"),
        pytest.param(race(LOST_UPDATE.replace("0 WHERE", "0 WHERE m = 0 AND"), N), id="optimistic, without a reply"),
        pytest.param(race(with_last_read("SELECT n FROM t WHERE id = 1"), N), id="read again"),
        pytest.param(race("1 SELECT pg_advisory_lock(1)" + LOST_UPDATE, N), id="under a lock"),
        pytest.param(race(UNDONE, N), id="rolled back to a savepoint"),
        pytest.param(race(DUPLICATE.replace("'a' ->", "'b' ->"), extra("t")), id="a check for another row"),
        pytest.param(race(DUPLICATE.replace("SELECT 0", "SELECT 1"), extra("t")), id="a check that finds a row"),
        pytest.param(race(DUPLICATE.replace(" ->", " FOR UPDATE ->"), extra("t")), id="a locking check"),
        pytest.param(race(DUPLICATE, error="KeyError"), id="an unrelated error"),
        pytest.param(crash("1 BEGIN\n1! INSERT INTO t VALUES (1)", missing("parcels")), id="nothing committed"),
        pytest.param(crash("1 BEGIN\n1! INSERT INTO t VALUES (1)\n1 COMMIT", missing("u")), id="committed later"),
        pytest.param(crash("1! INSERT INTO t VALUES (1)\n2 INSERT INTO t VALUES (1)", extra("t")), id="done twice"),
        pytest.param(crash(PAID_ALONE, changed("response to POST /a", "body")), id="only the response differs"),
    ],
)
def test_without_proof_there_are_statements_but_no_name_and_no_advice(log):
    cause = cause_of(log)
    assert (cause.anomaly, cause.usual_fix) == (None, "")
    assert lines_of(cause)


@pytest.mark.parametrize(
    ("log", "lines"),
    [
        pytest.param(race(STALE, extra("gifts")), [1, 2, 3], id="a stale read"),
        pytest.param(race(STALE), [1, 2, 3], id="wrong answers"),
        pytest.param(race(STALE, changed("response to POST /a", "body")), [1, 2, 3], id="the response of a write"),
        pytest.param(race(SKEW, changed("response to GET /sum", "body")), [1, 2, 3, 4], id="read skew"),
        pytest.param(race(SESSION, missing("observe")), [1, 2, 3], id="Redis"),
        pytest.param(race("1 SELECT * FROM users" + STALE, extra("gifts")), [2, 3, 4], id="an unrelated read"),
        pytest.param(race(STALE.replace("true", "true ?!"), extra("gifts")), [1, 2, 3], id="cannot be parsed"),
        pytest.param(race(UNDONE, N), [1, 3, 4, 5, 6, 7], id="a savepoint that is rolled back to"),
        pytest.param(race(UNDONE.replace("ROLLBACK TO", "RELEASE"), extra("t")), [1, 4, 6, 7], id="a released one"),
        pytest.param(race("1 BEGIN ISOLATION LEVEL REPEATABLE READ" + STALE), [1, 2, 3, 4], id="an isolation level"),
        pytest.param(crash(STARTS_OVER, extra("orders")), [1, 2, 3], id="a retry"),
    ],
)
def test_a_trial_without_a_name_shows_its_conflicting_statements(log, lines):
    cause = cause_of(log)
    assert (cause.anomaly, lines_of(cause)) == (None, lines)


@pytest.mark.parametrize(
    "lock",
    [
        "SELECT pg_advisory_lock(7)",
        "SELECT pg_advisory_unlock(7)",
        "SELECT pg_try_advisory_xact_lock(hashtext('a'))",
        "SELECT GET_LOCK('a', 10)",
        "SELECT RELEASE_LOCK('a')",
        "SELECT * FROM rooms FOR NO KEY UPDATE",
        "LOCK TABLE rooms",
        "BEGIN IMMEDIATE",
    ],
)
def test_a_lock_is_shown_even_among_many_statements(lock):
    script = "1 UPDATE t SET n = n + 1\n2 UPDATE t SET n = n * 2\n" * 20 + f"1 {lock}"
    assert lock in [step.text for step in cause_of(race(script, N)).steps]


@pytest.mark.parametrize(
    ("rows", "title"), [([extra("gifts")], "Unexpected state of gifts"), ([], "Too many successes")]
)
def test_wrong_answers_give_the_title_only_if_the_state_is_right(rows, title):
    log = race(STALE, *rows)
    answers = AnswerDifference(subject="too many successes", actual=[], serial=[])
    assert cause_of(replace(log, found=structs.replace(log.found, answers=answers))).title == f"{title} in a race"


def test_a_server_without_origins_gets_the_same_name():
    cause = cause_of(race(LOST_UPDATE, N, has_origins=False))
    assert cause.title == "Lost update of t.n"
    assert [step.sender for step in cause.steps] == ["web connection A", "web connection B", "web connection A"]


@pytest.mark.parametrize("error", ["ERROR 40P01: deadlock detected", "ERROR 1213: Deadlock found when trying"])
def test_a_deadlock_is_named_only_if_the_application_fails(error):
    log = race(DEADLOCK.replace("ERROR", error), error="OperationalError")
    requests = [call.request for call in log.calls]
    requests[-1] = requests[-1]._replace(sent_at_ns=requests[-2].sent_at_ns)  # both wait at once
    heartbeat = requests[-1]._replace(client="worker", origin=None, text="UPDATE workers SET n = 1", connection=3)
    log = replace(log, calls=calls_of([*requests, heartbeat], log.http_requests))
    cause = cause_of(log)
    assert (cause.title, lines_of(cause)) == ("Deadlock on a and b", [3, 4, 5, 6])
    assert cause_of(replace(log, errors=[])).anomaly is None


def test_a_deadlock_that_is_retried_explains_no_later_error():
    retry = "1 ROLLBACK\n2 COMMIT\n1 UPDATE a SET n = 1"
    script = DEADLOCK.replace("ERROR", "ERROR 40P01: deadlock detected") + retry
    assert cause_of(race(script, error="KeyError")).title == "Unhandled KeyError in a race"


def test_work_that_a_worker_does_is_not_left_undone():
    log = crash("1! INSERT INTO jobs VALUES (1)\n2 INSERT INTO t VALUES (1)", missing("t"))
    enqueue, update = [call.request for call in log.calls]
    calls = calls_of([enqueue, update._replace(client="worker", origin=None)], log.http_requests)
    assert cause_of(replace(log, calls=calls, faulted_call=calls[0])).anomaly is None


def test_the_line_of_a_statement_is_not_in_a_helper_or_an_override():
    helper = CodeLine("db.py", 1, "query", "cursor.execute(text)")
    override = CodeLine("models.py", 2, "save", "super().save()")
    read = CodeLine("views.py", 3, "view", "ticket = load()")
    write = CodeLine("views.py", 4, "view", "ticket.save()")
    stacks = {"SELECT n FROM t": (read, helper), "UPDATE t SET n = 1": (write, override, helper)}
    requests = [
        Request("web", "db", 0, text, RequestEffect.READ, touches=("t",), origin=StatementOrigin(stack=stack))
        for text, stack in stacks.items()
    ]
    assert [call.line for call in calls_of(requests, {})] == [read, write]


def test_a_logged_error_is_shown_by_its_first_exception() -> None:
    traceback = (
        'Traceback (most recent call last):\n  File "a.py", line 1, in f\nsqlite3.OperationalError: database is locked\n\n'
        "During handling of the above exception, another exception occurred:\n\nRollbackError: too late"
    )
    assert first_error({"traceback": traceback}) == "sqlite3.OperationalError: database is locked"
