"""A web application on SQLite whose bugs leave plausible tables. `/NAME/ARGUMENT` calls the function `NAME`."""

import json
import sqlite3
import time
import uuid
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import urlopen

SCHEMA = """
CREATE TABLE IF NOT EXISTS members (id INTEGER PRIMARY KEY, days, expires, data);
CREATE TABLE IF NOT EXISTS links (id INTEGER PRIMARY KEY, used_at);
CREATE TABLE IF NOT EXISTS names (name UNIQUE);
CREATE TABLE IF NOT EXISTS orders (id PRIMARY KEY, receipt);
CREATE TABLE IF NOT EXISTS sessions (id PRIMARY KEY);
INSERT OR IGNORE INTO members VALUES (1, 50, NULL, '{"views": 0, "credit": 100}'), (2, 50, NULL, NULL);
INSERT OR IGNORE INTO links VALUES (1, NULL);
"""
KEEP_ALIVE_SECONDS = 1


def sql(text, *values):
    """Run a statement in its own transaction, and return the first value of its result."""
    with closing(sqlite3.connect("club.db", isolation_level=None)) as db:
        rows = db.execute(text, values).fetchall()
    return rows[0][0] if rows else None


def one_time_link():
    if sql("SELECT used_at FROM links"):
        return 303, "/expired"
    sql("UPDATE links SET used_at = ?", time.time())
    return 303, "/welcome"


def sign_up():
    if sql("SELECT 1 FROM names"):
        return 409, ""
    try:
        sql("INSERT INTO names VALUES ('eve')")
    except sqlite3.Error:
        return 500, ""
    return 201, ""


def private():
    sql("INSERT INTO sessions VALUES (?)", uuid.uuid4().hex)
    return 302, "/login?next=/private"


def search():
    return 200, ""


def order():
    order_id = uuid.uuid4().hex
    sql("INSERT INTO orders VALUES (?, NULL)", order_id)
    return 201, order_id


def pay(order_id):
    receipt = uuid.uuid4().hex  # so the next order gets another id if this request is postponed
    if not sql("UPDATE orders SET receipt = ? WHERE id = ? AND receipt IS NULL RETURNING 1", receipt, order_id):
        return 404, ""
    sql("UPDATE members SET days = ? WHERE id = 1", sql("SELECT days FROM members WHERE id = 1") + 30)
    return 200, ""


def renew():
    expires = sql("SELECT expires FROM members WHERE id = 1") or time.time()
    sql("UPDATE members SET expires = datetime(?, 'unixepoch', '+30 days') WHERE id = 1", _as_unix(expires))
    return 200, ""


def _as_unix(expires):
    return sql("SELECT strftime('%s', ?)", expires) if isinstance(expires, str) else expires


def give_days():
    sql("UPDATE members SET days = days + CASE id WHEN 1 THEN -10 ELSE 10 END")
    return 200, ""


def total_days():
    total = sum(sql("SELECT days FROM members WHERE id = ?", member) for member in (1, 2))
    return 200, json.dumps({"total": total, "at": time.time()})


def view():
    data = json.loads(sql("SELECT data FROM members WHERE id = 1"))
    data["views"] += 1
    data["credit"] -= 5
    sql("UPDATE members SET data = ? WHERE id = 1", json.dumps(data))
    return 200, ""


def give_days_in_a_script():
    with closing(sqlite3.connect("club.db")) as db:
        db.executescript(
            "UPDATE members SET days = days - 10 WHERE id = 1; UPDATE members SET days = days + 10 WHERE id = 2"
        )
    return 200, ""


def commit_then_file():
    if sql("INSERT OR IGNORE INTO names VALUES ('eve') RETURNING 1"):
        Path("card").touch()
    return 200, ""


def commit_then_message():
    if sql("INSERT OR IGNORE INTO names VALUES ('eve') RETURNING 1"):
        _order_card()
    return 200, ""


def file_then_message():
    if not Path("ordered").exists():
        Path("ordered").touch()
        _order_card()
    return 200, ""


def _order_card():
    """Retry without a limit, so that only a crash can lose the message."""
    while True:
        with suppress(OSError), urlopen("http://printer/print_card", b"", timeout=5):
            return
        time.sleep(1)


def print_card():
    Path("card").touch()
    return 200, ""


def has_card():
    return 200, str(Path("card").exists())


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = KEEP_ALIVE_SECONDS

    def do_POST(self):
        name, *arguments = self.path.split("/")[1:]
        status, text = globals().get(name, search)(*arguments)
        self.send_response(status)
        if text.startswith("/"):
            self.send_header("Location", text)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        self.do_POST()


if __name__ == "__main__":
    with closing(sqlite3.connect("club.db")) as connection:
        connection.executescript(SCHEMA)
    ThreadingHTTPServer(("", 80), Handler).serve_forever(poll_interval=60)
