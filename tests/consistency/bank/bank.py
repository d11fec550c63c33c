"""A web application with correct and careless handlers. It uses PostgreSQL if `DATABASE_URL` is set, and else SQLite."""

import os
import sqlite3
import sys
import threading
import time
import uuid
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from pathlib import Path

if URL := os.environ.get("DATABASE_URL"):
    import psycopg as driver
else:
    driver = sqlite3  # type: ignore[misc]
ID = "serial PRIMARY KEY" if URL else "integer PRIMARY KEY"
SCHEMA = (
    f"CREATE TABLE accounts (id {ID}, balance int, version int)",
    f"CREATE TABLE entries (id {ID}, token text, created text)",
    f"CREATE TABLE users (id {ID}, name text UNIQUE)",
    f"CREATE TABLE outbox (id {ID}, is_sent int)",
    "INSERT INTO accounts (balance, version) VALUES (100, 0)",
)
LOCK = threading.Lock()
LOCK_FILE = Path("bank.lock")


def connect():
    return closing(driver.connect(URL, autocommit=True) if URL else sqlite3.connect("bank.db", isolation_level=None))


def add_entry(db):
    db.execute(f"INSERT INTO entries (token, created) VALUES ('{uuid.uuid4()}', '{time.time()}')")


def lost_update(db, lock=""):
    (balance,) = db.execute(f"SELECT balance FROM accounts {lock}").fetchall()[0]
    db.execute(f"UPDATE accounts SET balance = {balance + 10}")


def half_done(db):
    db.execute("UPDATE accounts SET balance = balance + 10")
    add_entry(db)


def unhandled(db):
    if not db.execute("SELECT 1 FROM users").fetchall():
        db.execute("INSERT INTO users (name) VALUES ('ann')")


def unhandled_after_a_write(db):
    if not db.execute("SELECT 1 FROM users").fetchall():
        add_entry(db)
        db.execute("INSERT INTO users (name) VALUES ('ann')")


def random_rows(db):
    for _ in range(uuid.uuid4().int % 50):
        add_entry(db)


def random_balance(db):
    db.execute(f"UPDATE accounts SET balance = {uuid.uuid4().int % 10**6}")


def in_background(db):
    def job():
        time.sleep(1)
        with connect() as own:
            lost_update(own)

    outbox(db)
    threading.Thread(target=job).start()


def late_deposit(db):
    def job():
        time.sleep(10)
        with connect() as own:
            own.execute("UPDATE accounts SET balance = balance + 1")

    outbox(db)
    threading.Thread(target=job).start()


def two_late_writes(db):
    def job():
        for pause, write in ((1, add_entry), (9, outbox)):
            time.sleep(pause)
            with connect() as own:
                write(own)

    threading.Thread(target=job).start()


def late_deposit_under_a_lock(db):
    if not LOCK.acquire(timeout=3):
        return 500
    late_deposit(db)
    LOCK.release()
    return 200


def entry_before_the_lock(db):
    add_entry(db)
    return late_deposit_under_a_lock(db)


def raises_without_the_lock(db):
    if late_deposit_under_a_lock(db) != 200:
        raise KeyError


def late_second_update(db):
    def job():
        for pause, column in ((0.05, "version"), (10, "balance")):
            time.sleep(pause)
            with connect() as own:
                own.execute(f"UPDATE accounts SET {column} = {column} + 1")

    threading.Thread(target=job).start()


def rollback_first(db):
    db.execute("BEGIN IMMEDIATE")
    db.execute("ROLLBACK")
    process_lock(db)


def logs_refusals(db):
    db.execute("BEGIN IMMEDIATE")
    add_entry(db)
    is_new = db.execute("INSERT OR IGNORE INTO users (name) VALUES ('ann')").rowcount
    db.execute("COMMIT")
    db.execute("DELETE FROM outbox")  # a crash here loses only the answer
    return 200 if is_new else 409


def stale_lock(db, file=LOCK_FILE):
    outbox(db)
    file.touch()
    db.execute("DELETE FROM users")
    file.unlink(missing_ok=True)


def waits_for_stale_lock(db):
    while (file := Path("request.lock")).exists():
        time.sleep(10)
    stale_lock(db, file)


def small_pool(db):
    outbox(db)
    if not LOCK.acquire(timeout=0.15):
        raise TimeoutError("the pool has no free connection")
    with closing(HTTPConnection("mail")) as mail:
        mail.request("POST", "/nothing")
        mail.getresponse().close()
    LOCK.release()


def nothing(db):
    pass


def process_lock(db):
    with LOCK:
        lost_update(db)


def leaks_lock(db):
    return lost_update(db) if LOCK.acquire(timeout=1) else 500


def row_lock(db):
    db.execute("BEGIN" if URL else "BEGIN IMMEDIATE")
    lost_update(db, "FOR UPDATE" if URL else "")
    add_entry(db)
    db.execute("COMMIT")


def unique(db):
    try:
        unhandled(db)
    except driver.IntegrityError:
        return 409


def optimistic(db):
    balance, version = db.execute("SELECT balance, version FROM accounts").fetchall()[0]
    update = f"UPDATE accounts SET balance = {balance + 10}, version = version + 1 WHERE version = {version}"
    return 200 if db.execute(update).rowcount else 409


def serializable(db):
    while True:
        with suppress(driver.errors.SerializationFailure), db.transaction():
            db.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
            add_entry(db)
            return lost_update(db)


def outbox(db):
    db.execute("INSERT INTO outbox (is_sent) VALUES (0)")


def work():
    while True:
        with suppress(driver.OperationalError), connect() as db:
            while True:
                time.sleep(7)
                for (number,) in db.execute("SELECT id FROM outbox WHERE is_sent = 0").fetchall():
                    db.execute("BEGIN")
                    add_entry(db)
                    db.execute(f"UPDATE outbox SET is_sent = 1 WHERE id = {number}")
                    db.execute("COMMIT")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with connect() as db:
            self.send_response(globals()[self.path[1:]](db) or 200)
        self.end_headers()


if sys.argv[1:] == ["migrate"]:
    with connect() as connection:
        for statement in SCHEMA:
            connection.execute(statement)
elif sys.argv[1:] == ["work"]:
    work()
elif __name__ == "__main__":
    while LOCK_FILE.exists():
        time.sleep(10)
    (HTTPServer if sys.argv[1:] == ["single"] else ThreadingHTTPServer)(("", 80), Handler).serve_forever()
