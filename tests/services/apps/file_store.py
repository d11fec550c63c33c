"""A store over HTTP that saves before it answers. The path says how, and its answer is what it finds in its files."""

import ctypes
import os
import sqlite3

import tempfile
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import Request, urlopen

from hypothesis import Phase, settings

import simharness as sim

STATE = Path("state.json")


def in_place():
    STATE.write_text("new")


def by_rename():
    with tempfile.NamedTemporaryFile("w", prefix="state", dir=".", delete=False) as file:
        file.write("new")
    Path(file.name).replace(STATE)


def in_two_commits():
    with closing(sqlite3.connect("db", isolation_level=None)) as db:
        for text in ("half", "new"):
            db.execute("update state set text = ?", (text,))


def in_bulk():
    with STATE.open("wb", buffering=0) as file, tempfile.TemporaryFile(buffering=0) as nameless:
        for _ in range(200):
            file.write(b"x")
            nameless.write(b"x")


def in_a_thread_of_c():
    libc, thread = ctypes.CDLL(None), ctypes.c_ulong()
    libc.pthread_create(ctypes.byref(thread), None, libc.unlink, ctypes.c_char_p(b"state.json"))
    libc.pthread_join(thread, None)
    assert not STATE.exists()
    STATE.touch()


class Handler(BaseHTTPRequestHandler):
    def do_PUT(self):
        globals()[self.path[1:]]()
        self.do_GET()

    def do_GET(self):
        with closing(sqlite3.connect("db")) as db:
            (text,) = db.execute("select text from state").fetchone()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{STATE.read_text()},{text}".encode())


def call(method, path=""):
    with urlopen(Request(f"http://api/{path}", method=method), timeout=5) as response:
        return response.read().decode()


def system(*, executable):
    return sim.system(api=sim.service("python -m tests.services.apps.file_store", ready=80, executable=executable))


def save_once(world, how):
    is_answered = False
    with world.faults(), suppress(OSError):
        is_answered = bool(call("PUT", how))
    print(f"{call('GET')},{'answered' if is_answered else 'lost'}")


@sim.test(system(executable=False))
def program(world):
    save_once(world, os.environ["HOW"])


@sim.test(system(executable=True))
def executable(world):
    save_once(world, os.environ["HOW"])


def keeps_a_state(world, how):
    with world.faults(sim.fault.ProcessExit), suppress(OSError):
        call("PUT", how)
    assert call("GET").partition(",")[0] in ("old", "new")


@settings(max_examples=10, phases=[Phase.generate])
@sim.test(system(executable=False))
def saves_in_place(world):
    keeps_a_state(world, "in_place")


@settings(max_examples=8)
@sim.test(system(executable=False))
def saves_by_rename(world):
    keeps_a_state(world, "by_rename")


if __name__ == "__main__":
    if not STATE.exists():
        STATE.write_text("old")
        with closing(sqlite3.connect("db")) as db:
            db.executescript("pragma journal_mode = wal; create table state as select 'old' as text")
    ThreadingHTTPServer(("0.0.0.0", 80), Handler).serve_forever()
