"""Clients of PostgreSQL. They run as programs, and print what they observe."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pg8000.native as pg8000

LEVELS = ("read committed", "repeatable read", "serializable")


def _connect():
    return pg8000.Connection("postgres", host="db", ssl_context=False)


def _result(session, statement):
    """Return the first value of a statement's result, or the SQLSTATE of its error."""
    try:
        rows = session.run(statement)
    except pg8000.DatabaseError as error:
        return error.args[0]["C"]
    except pg8000.InterfaceError:
        return "closed"
    return rows[0][0] if rows else None


def _timed(session, statement):
    """Return the result of a statement, and its duration in tenths of a second."""
    start = time.monotonic()
    return _result(session, statement), round((time.monotonic() - start) * 10)


def _begin(first, second, level):
    first.run("truncate account; insert into account values (1, 50), (2, 50)")
    for session in (first, second):
        session.run(f"begin isolation level {level}")


def _lost_update(first, second):
    """Both add 10 to what they have read."""
    balances = [_result(session, "select balance from account where id = 1") for session in (first, second)]
    first.run(f"update account set balance = {balances[0] + 10} where id = 1; commit")
    error = _result(second, f"update account set balance = {balances[1] + 10} where id = 1; commit")
    return error or _result(first, "select balance from account where id = 1")


def _read_skew(first, second):
    """One adds up the accounts while the other moves money between them."""
    before = _result(first, "select balance from account where id = 1")
    second.run("update account set balance = case id when 1 then 80 else 20 end; commit")
    return before + _result(first, "select balance from account where id = 2")


def _write_skew(first, second):
    """Each takes 80 from another account, having seen that the sum allows it."""
    for session in (first, second):
        assert _result(session, "select sum(balance) from account") == 100
    first.run("update account set balance = balance - 80 where id = 1; commit")
    error = _result(second, "update account set balance = balance - 80 where id = 2; commit")
    return error or _result(first, "select sum(balance) from account")


def _anomalies(first, second):
    for anomaly in (_lost_update, _read_skew, _write_skew):
        results = []
        for level in LEVELS:
            _begin(first, second, level)
            results.append(anomaly(first, second))
            for session in (first, second):
                session.run("rollback")
        yield anomaly.__name__[1:], results


def _waits(first, second, pool):
    lock = "update account set balance = balance + 1 where id = {} returning balance".format
    _begin(first, second, LEVELS[0])
    first.run(lock(1))
    waiting = pool.submit(_timed, second, lock(1))
    time.sleep(3)
    first.run("commit")
    yield "lock_wait", waiting.result()
    yield "lock_timeout", _timed(first, f"set local lock_timeout = '700ms'; {lock(1)}")
    second.run("rollback")
    yield "statement_timeout", _timed(first, "set local statement_timeout = '2s'; select pg_sleep(60)")
    _begin(first, second, LEVELS[0])
    first.run(lock(1))
    second.run(lock(2))
    waiting = pool.submit(_timed, first, lock(2))
    time.sleep(0.3)
    survivor = _timed(second, lock(1))
    yield "deadlock", [waiting.result(), survivor]
    for session in (first, second):
        session.run("rollback")


def _signals(first, second, pool):
    pid = _result(second, "select pg_backend_pid()")
    for function in ("pg_cancel_backend", "pg_terminate_backend"):
        waiting = pool.submit(_timed, second, "select pg_sleep(60)")
        time.sleep(1)
        first.run(f"select {function}({pid})")
        yield function, waiting.result()
    yield "backends_left", _result(first, f"select count(*) from pg_stat_activity where pid = {pid}")
    first.run("insert into account values (3, 0)")
    first.run("begin; insert into account values (4, 0)")
    victim = _connect()
    pid = _result(victim, "select pg_backend_pid()")
    killed = _result(victim, f"copy (select) to program 'kill -KILL {pid}'")
    time.sleep(1)
    yield (
        "sigkill",
        [killed, _result(first, "commit"), _result(_connect(), "select array_agg(id order by id) from account")],
    )


def sessions():
    """Let two sessions meet in each way."""
    time.sleep(0.1)
    first, second = _connect(), _connect()
    first.run("create table account (id int primary key, balance int)")
    with ThreadPoolExecutor(1) as pool:
        for part in (_anomalies(first, second), _waits(first, second, pool), _signals(first, second, pool)):
            for observation in part:
                sys.stdout.write(json.dumps(observation) + "\n")


def full_disk():
    """The disk is full from 1 s to 2 s, and the server is restarted at 8 s."""
    time.sleep(0.1)
    session = _connect()
    session.run("create table small as select 1 as number; create table large (number int)")
    statements = ("select sum(number) from small", "insert into large values (1)", "insert into small values (2)")
    time.sleep(1)
    results = [_result(session, statement) for statement in statements]
    time.sleep(8)
    session = _connect()
    sys.stdout.write(json.dumps(results + [_result(session, statement) for statement in statements]) + "\n")


def first_table():
    """Create a table, and read it."""
    time.sleep(0.1)
    session = _connect()
    session.run("create table first as select 1")
    sys.stdout.write(f"{_result(session, 'select * from first')}\n")
