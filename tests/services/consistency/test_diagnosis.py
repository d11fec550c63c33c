"""The names of anomalies, from data alone. `trial_scripts.py` explains the scripts."""

from dataclasses import replace

import pytest

from simharness.search.findings.diagnosis import cause_of
from simharness.search.findings.trial_log import calls_of, first_error
from simharness.simulator.engine.call_trace import Request
from simharness.simulator.process_formats.interactions import RequestEffect
from simharness.simulator.process_formats.origins import CodeLine, StatementOrigin
from tests.services.consistency.trial_scripts import changed, crash, extra, missing, race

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
N = changed("t", "n")


@pytest.mark.parametrize(
    ("log", "title", "lines", "line_to_fix"),
    [
        (race(LOST_UPDATE, N), "Lost update of t.n", [1, 2, 3], 3),
        (race(LOST_UPDATE, changed("shop.t", "n.credit")), "Lost update of t.n", [1, 2, 3], 3),
        (race(SESSION, missing("observe")), "Lost update of session:*", [1, 2, 3], 3),
        (race(DUPLICATE, extra("t")), "Check-then-insert on t", [1, 2, 3], 1),
        (race(DUPLICATE.rstrip() + " -> ERROR 1062", error="IntegrityError"), "Check-then-insert on t", [1, 2, 3], 1),
        (race(DUPLICATE, error="UNIQUE constraint failed: t.name"), "Check-then-insert on t", [1, 2, 3], 1),
        (race(STALE, extra("gifts")), "Stale read of tokens", [1, 2, 3], 1),
        (race(STALE), "Stale read of tokens", [1, 2, 3], 1),
        (race(SKEW, changed("response to GET /sum", "body")), "Stale read of t", [1, 2, 4], 1),
        (crash(PAID_ALONE, missing("parcels")), "Partial write in POST /a", [1], 1),
        (crash(STARTS_OVER, extra("orders")), "Partial write in POST /a", [1, 3], 1),
    ],
)
def test_an_anomaly_has_its_name_its_proof_and_its_line(log, title, lines, line_to_fix):
    cause = cause_of(log)
    assert cause.title == title
    assert [step.line.line for step in cause.proof if step.line] == lines
    assert cause.line_to_fix.line == line_to_fix


@pytest.mark.parametrize(
    "log",
    [
        pytest.param(race(LOST_UPDATE.replace("5 WHERE id = 1", "5 WHERE id = 2"), N), id="another row"),
        pytest.param(race(LOST_UPDATE.replace("*", "m"), N), id="another column"),
        pytest.param(race(LOST_UPDATE.replace("2 UPDATE", "2 BEGIN\n2 UPDATE") + "2 ROLLBACK", N), id="rolled back"),
        pytest.param(race(LOST_UPDATE.replace("5 WHERE id = 1", "5 -> OK, 0 rows affected"), N), id="no row changed"),
        pytest.param(race(UNDONE, N), id="rolled back to a savepoint"),
        pytest.param(race(DUPLICATE.replace("'a' ->", "'b' ->"), extra("t")), id="a check for another row"),
        pytest.param(race(DUPLICATE, error="KeyError"), id="an unrelated error"),
        pytest.param(race(STALE.replace("1 INSERT", "2 INSERT"), extra("gifts")), id="the reader does nothing"),
        pytest.param(crash("1 BEGIN\n1! INSERT INTO t VALUES (1)", missing("parcels")), id="nothing committed"),
        pytest.param(crash("1! INSERT INTO t VALUES (1)\n2 INSERT INTO t VALUES (1)", extra("t")), id="done twice"),
    ],
)
def test_without_proof_there_is_no_name(log):
    cause = cause_of(log)
    assert (cause.anomaly, cause.proof) == (None, ())


@pytest.mark.parametrize(
    ("earlier_read", "lines"),
    [
        pytest.param("1 SELECT used FROM tokens WHERE id = 1", [1, 2, 3, 4], id="the same read"),
        pytest.param("1 SELECT used FROM tokens WHERE id = 1 -> SELECT 0", [2, 3, 4], id="another result"),
        pytest.param("1 SELECT * FROM tokens", [2, 3, 4], id="another query"),
    ],
)
def test_the_first_of_two_identical_stale_reads_is_the_line_to_fix(earlier_read, lines):
    cause = cause_of(race(earlier_read + STALE))
    assert [step.line.line for step in cause.proof] == lines
    assert cause.line_to_fix.line == lines[0]


def test_a_locking_check_does_not_protect_an_absent_row():
    script = "1 BEGIN" + DUPLICATE.replace(" ->", " FOR UPDATE ->") + "1 COMMIT"
    cause = cause_of(race(script, extra("t")))
    assert (cause.title, cause.line_to_fix.line) == ("Check-then-insert on t", 2)
    assert "locks none" in cause.usual_fix


def test_a_locking_poll_is_not_a_stale_read():
    script = """
        1 BEGIN
        1 SELECT id FROM jobs FOR UPDATE SKIP LOCKED -> SELECT 0
        1 COMMIT
        2 INSERT INTO jobs VALUES (1)
        1 INSERT INTO gifts VALUES (1)
    """
    assert cause_of(race(script, extra("gifts"))).anomaly is None


@pytest.mark.parametrize(
    ("ending", "anomaly"),
    [
        ("1 UPDATE t SET m = 2 WHERE path LIKE 'a%'\n2 COMMIT", None),
        ("1 DELETE FROM t WHERE parent = 1\n2 COMMIT", None),
        ("1 DELETE FROM t WHERE parent = 7\n2 COMMIT", "stale read"),
        ("1 DELETE FROM t WHERE id = 1\n2 COMMIT", "stale read"),
        ("2 COMMIT\n1 DELETE FROM t WHERE parent = 1", "stale read"),
    ],
)
def test_a_read_is_not_blamed_if_the_write_itself_can_miss_a_row(ending, anomaly):
    script = """
        1 SELECT * FROM t WHERE id = 1
        2 BEGIN
        2 UPDATE t SET n = n + 1 WHERE id = 1
        2 INSERT INTO t (parent, path) VALUES (1, 'ab')
    """
    assert cause_of(race(script + ending, extra("t"))).anomaly == anomaly


def test_a_statement_without_rows_is_still_sql():
    log = crash(PAID_ALONE, missing("parcels"))
    schema = Request("web", "db", 90, "CREATE TABLE t (n)", RequestEffect.WRITE, arrived_at_ns=91, replied_at_ns=92)
    calls = calls_of([*(call.request for call in log.calls), schema], log.http_requests)
    assert "outbox" not in cause_of(replace(log, calls=calls, faulted_call=calls[0])).usual_fix


def test_an_increment_in_sql_is_not_a_lost_update():
    assert cause_of(race(LOST_UPDATE.replace("n = 0", "n = n + 1"), N)).anomaly != "lost update"


@pytest.mark.parametrize(
    ("value", "anomaly"), [("120", "lost update"), ("'[1]'", "lost update"), ("'007'", "stale read")]
)
def test_equal_writes_are_a_lost_update_only_if_the_value_can_grow(value, anomaly):
    script = LOST_UPDATE.replace("n = 5", f"n = {value}").replace("n = 0", f"n = {value}")
    assert cause_of(race(script, N)).anomaly == anomaly


def test_a_server_without_origins_gets_the_same_name():
    cause = cause_of(race(LOST_UPDATE, N, has_origins=False))
    assert [(step.sender, step.action) for step in cause.proof] == [
        ("web connection A", "reads n = 0"),
        ("web connection B", "writes n = 5"),
        ("web connection A", "writes n = 0"),
    ]


@pytest.mark.parametrize("error", ["ERROR 40P01: deadlock detected", "ERROR 1213: Deadlock found when trying"])
def test_a_deadlock_is_named_only_if_the_application_fails(error):
    log = race(DEADLOCK.replace("ERROR", error), error="OperationalError")
    requests = [call.request for call in log.calls]
    requests[-1] = requests[-1]._replace(sent_at_ns=requests[-2].sent_at_ns)  # both wait at once
    log = replace(log, calls=calls_of(requests, log.http_requests))
    cause = cause_of(log)
    assert (cause.title, cause.table, len(cause.proof)) == ("Deadlock on a and b", "a", 4)
    assert cause_of(replace(log, errors=[])).anomaly is None


def test_a_deadlock_that_is_retried_explains_no_later_error():
    retry = "1 ROLLBACK\n2 COMMIT\n1 UPDATE a SET n = 1"
    script = DEADLOCK.replace("ERROR", "ERROR: deadlock detected") + retry
    assert cause_of(race(script, error="KeyError")).title == "Unhandled KeyError in a race"


def test_work_that_a_worker_does_is_not_left_undone():
    log = crash("1! INSERT INTO jobs VALUES (1)\n2 UPDATE t SET n = 1", N)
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
