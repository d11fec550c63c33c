"""A web application whose bugs show only in ids, tokens and response bodies. It runs on any of three databases.

`POST /NAME/bug` calls the function `NAME` with its bug, and `POST /NAME/twin` calls it without.
"""

import base64
import json
import os
import socket
import sqlite3
import time
import uuid
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

DIALECT = os.environ["DIALECT"]
ID = {"sqlite": "INTEGER PRIMARY KEY", "postgres": "serial PRIMARY KEY", "mariadb": "int AUTO_INCREMENT PRIMARY KEY"}
SCHEMA = f"""
CREATE TABLE api_keys (id {ID[DIALECT]}, is_live int);
CREATE TABLE audit (id {ID[DIALECT]}, owner text);
CREATE TABLE accounts (id int PRIMARY KEY, owner text, declared int, undeclared int, last_number int,
    FOREIGN KEY (declared) REFERENCES api_keys (id));
CREATE TABLE share_links (document int PRIMARY KEY, token text);
INSERT INTO api_keys (is_live) VALUES (1);
INSERT INTO audit (owner) VALUES ('setup');
INSERT INTO accounts VALUES (1, '', 1, 1, 0)
"""


def connect():
    if DIALECT == "sqlite":
        return sqlite3.connect("keys.db", isolation_level=None)
    if DIALECT == "postgres":
        import psycopg

        return psycopg.connect("postgresql://postgres@db/shop", autocommit=True)
    import pymysql

    return pymysql.connect(host="db", user="root", password="secret", database="shop", autocommit=True)


def sql(db, text):
    """Run a statement, and return the first value of its result."""
    cursor = db.cursor()
    cursor.execute(text)
    rows = cursor.fetchall() if cursor.description else []
    return rows[0][0] if rows else None


@contextmanager
def locked(db, *, has_bug):
    """Lock the account in a transaction. The bug is to do nothing."""
    if not has_bug:
        sql(db, "BEGIN")
        sql(db, "UPDATE accounts SET id = id")
    yield
    if not has_bug:
        sql(db, "COMMIT")


def _rotate(db, column, has_bug):
    """With the bug, the account can end up with a revoked key. No other schedule leaves a wrong state."""
    with locked(db, has_bug=has_bug):
        with locked(db, has_bug=not has_bug):
            sql(db, "UPDATE api_keys SET is_live = 0")
            key = sql(db, "INSERT INTO api_keys (is_live) VALUES (1) RETURNING id")
            sql(db, "INSERT INTO audit (owner) VALUES ('rotation')")
        sql(db, f"UPDATE accounts SET {column} = {key}")


def rotate_declared(db, has_bug):
    _rotate(db, "declared", has_bug)


def rotate_undeclared(db, has_bug):
    _rotate(db, "undeclared", has_bug)


def share(db, has_bug):
    """With the bug, the loser of the INSERT answers with its own token, which was never stored."""
    find = "SELECT token FROM share_links"
    token = sql(db, find)
    if token is None:
        token = str(uuid.uuid4())
        ignore = "ON DUPLICATE KEY UPDATE document = 1" if DIALECT == "mariadb" else "ON CONFLICT DO NOTHING"
        sql(db, f"INSERT INTO share_links VALUES (1, '{token}') {ignore}")
    return {"url": f"http://web/shared/{token if has_bug else sql(db, find)}"}


def take_number(db, has_bug):
    """With the bug, two customers can read the same number."""
    with locked(db, has_bug=has_bug):
        sql(db, "UPDATE accounts SET last_number = last_number + 1")
        return {"number": sql(db, "SELECT last_number FROM accounts")}


def log_in(db, _has_bug):
    """Correct, although the order of the ids need not be that of the numbers, and tokens of one second are equal."""
    row = sql(db, "INSERT INTO audit (owner) VALUES ('login') RETURNING id")
    number = take_number(db, has_bug=False)["number"]
    sql(db, f"UPDATE audit SET owner = 'visitor {number}' WHERE id = {row}")
    token = base64.urlsafe_b64encode(f"expires {int(time.time()) + 60}".encode()).decode()
    return {"id": row, "url": f"/logins/{row}", "visitor": f"visitor {number + 100}", "version": 2, "token": token}


def count_visit(db, _has_bug):
    """A lost update, in a GET."""
    sql(db, f"UPDATE accounts SET last_number = {sql(db, 'SELECT last_number FROM accounts') + 1}")


shared_connection = {}


def connect_on_first_use(db, has_bug):
    """With the bug, a request finds the entry of a connection that another request is still opening."""
    if "db" not in shared_connection:
        if has_bug:
            shared_connection["db"] = None
        shared_connection["db"] = sqlite3.connect(":memory:") if DIALECT == "sqlite" else _connect_to_server()
    assert shared_connection["db"] is not None
    sql(db, "INSERT INTO audit (owner) VALUES ('visit')")


def _connect_to_server():
    return socket.create_connection(("db", 5432))


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        name, _, variant = self.path[1:].partition("/")
        if name not in globals():
            self.send_error(404)
            return
        with closing(connect()) as db:
            result = globals()[name](db, variant == "bug")
        body = b"<p>Done</p>" if result is None else json.dumps(result).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.do_POST()


if __name__ == "__main__":
    with closing(connect()) as connection:
        for statement in SCHEMA.split(";"):
            sql(connection, statement)
    ThreadingHTTPServer(("", 80), Handler).serve_forever(poll_interval=60)
