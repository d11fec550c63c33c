"""A server and a worker that use SQLite files."""

import sqlite3
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def execute(name, statement, mode="rwc"):
    with closing(sqlite3.connect(f"file:{name}?mode={mode}", uri=True, isolation_level=None)) as db:
        db.execute(statement).fetchall()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        execute("countries.db", "SELECT * FROM names")
        execute("jobs.db", "INSERT INTO names VALUES ('job')")
        self.send_response(200)
        self.end_headers()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve"]:
            ThreadingHTTPServer(("", 80), Handler).serve_forever()
        case ["read", name, delay_seconds]:
            time.sleep(int(delay_seconds))
            execute(name, "SELECT * FROM names", mode="ro")
            time.sleep(3_600)
