"""Subscriptions in SQLite, with a web server and several versions of a renewal job. The argument names a function."""

import fcntl
import sqlite3
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def connect():
    return sqlite3.connect("db", isolation_level=None)


def migrate():
    connect().executescript("""
        CREATE TABLE accounts (balance, is_due); INSERT INTO accounts VALUES (100, 1);
        CREATE TABLE charges (amount);
    """)


def charges_twice():
    db = connect()
    if not db.execute("SELECT 1 FROM charges").fetchall():
        db.execute("INSERT INTO charges VALUES (10)")


def half_done():
    db = connect()
    if db.execute("UPDATE accounts SET is_due = 0 WHERE is_due").rowcount:
        db.execute("INSERT INTO charges VALUES (10)")


def in_transaction():
    db = connect()
    db.execute("BEGIN IMMEDIATE")
    if db.execute("UPDATE accounts SET is_due = 0 WHERE is_due").rowcount:
        db.execute("INSERT INTO charges VALUES (10)")
    db.execute("COMMIT")


def with_lock_file():
    with open("lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("another run holds the lock")
        charges_twice()


def overwrites_balance():
    db = connect()
    ((balance,),) = db.execute("SELECT balance FROM accounts").fetchall()
    db.execute("UPDATE accounts SET balance = ?, is_due = 0 WHERE is_due", [balance - 10])


class TopUp(BaseHTTPRequestHandler):
    def do_POST(self):
        connect().execute("UPDATE accounts SET balance = balance + 50")
        self.send_response(200)
        self.end_headers()


def serve():
    ThreadingHTTPServer(("0.0.0.0", 80), TopUp).serve_forever()


if __name__ == "__main__":
    globals()[sys.argv[1]]()
