"""Programs that keep files, and programs that ask for what a simulated peer has not."""

import asyncio
import ctypes
import mmap
import os
import resource
import sqlite3
import ssl
import subprocess
import tempfile
import time
import threading
import re
from pathlib import Path


def stores():
    """Print what the files hold, then write some more; only `synced` and `mapped` reach the disk."""
    print({path.name: path.read_text() for path in sorted(Path().iterdir()) if path.suffix == ".txt"})
    for name in ("lazy.txt", "synced.txt"):
        with open(name, "a") as file:
            file.write("1")
            file.flush()
            if name == "synced.txt":
                os.fsync(file.fileno())
                file.write("?")
    new = Path("renamed.tmp")
    with new.open("w") as file:
        file.write("new")
        file.flush()
        os.fsync(file.fileno())
    new.rename("renamed.txt")
    os.fsync(os.open(".", os.O_RDONLY))
    Path("mapped.txt").write_bytes(b"....")
    with open("mapped.txt", "r+b") as file, mmap.mmap(file.fileno(), 4) as view:
        view[0:2] = b"ab"
        view.flush()
        view[2:4] = b"cd"
    with sqlite3.connect("rows.db") as rows:
        rows.execute("pragma synchronous = extra")
        rows.execute("create table if not exists t (x)")
        rows.execute("insert into t values (1)")
        print(rows.execute("select count(*) from t").fetchone())
    time.sleep(100)


def age(path):
    return round(time.time() - os.stat(path).st_mtime, 3)


def reads_file_times():
    """Print the ages of files. All of them were written a whole number of seconds ago."""
    if os.path.exists("lock"):
        print("after the restart", age("lock"))
        return
    Path("lock").write_text("mine")
    os.sync()
    log = open("log", "w")
    time.sleep(2)
    log.write("late")
    log.close()
    Path("new").write_text("")
    os.replace("new", "renamed")
    time.sleep(1)
    with open("log") as file:
        ages = [age("lock"), age(file.fileno()), file.read() and age("log"), age("renamed")]
    print(ages, [round(time.time() - entry.stat().st_mtime, 3) for entry in os.scandir()])
    print(round(time.time() - os.path.getmtime("lock"), 3), round(time.time() - Path("lock").lstat().st_ctime, 3))
    os.utime("log", (5, 6))
    print(os.stat("log").st_atime, os.stat("log").st_mtime_ns)
    Path("log").touch()
    os.mkdir("new")
    print(age("log"), age("new"), age(__file__), age("/"))
    time.sleep(100)


def asks_the_system():
    """Print what depends on the time or the random numbers of a real machine."""
    time.sleep(1)
    print(os.times().elapsed, resource.getrusage(resource.RUSAGE_SELF).ru_utime)
    device = os.open("/dev/random", os.O_RDONLY)
    print(os.read(device, 8), Path("/dev/urandom").open("rb").read(8), ssl.RAND_bytes(8))
    rows = sqlite3.connect(":memory:")
    rows.execute("create table t (number, at default current_timestamp, day default (date('now', '+1 day')))")
    rows.execute("create index days on t(date(at))")
    rows.execute("insert into t (number) values (1)")
    print(rows.execute("select * from t").fetchone())
    times = "datetime('NOW'), time(), strftime('%s', 'now'), round(julianday('now'), 4), datetime(0, 'unixepoch')"
    print(rows.execute(f"select {times}").fetchone())
    print(rows.execute("select random(), randomblob(8)").fetchone())


def lists():
    for name in "zebra", "apple", "mango":
        Path(name).touch()
    print(os.listdir(), [entry.name for entry in os.scandir()], tempfile.mkdtemp())


def spawns():
    subprocess.run(["true"])


def forks():
    os.fork()


async def spawns_async():
    await asyncio.create_subprocess_exec("true")


def needs_zmq():
    import zmq  # noqa: F401


def spins():
    time.sleep(1)
    while True:
        pass


def retries_at_once():
    time.sleep(1)
    while True:
        time.sleep(0.0001)


def starts_slowly():
    for _ in range(1_000):
        time.sleep(0.0001)
    time.sleep(60)


def polls_forever():
    async def poll():
        while True:
            await asyncio.sleep(0)

    asyncio.run(poll())


def spins_in_a_thread():
    def spin():
        re.match("(a*)*b", "a" * 100)

    threading.Thread(target=spin).start()


def waits_for_real():
    time.sleep(1)
    ctypes.CDLL(None).sleep(1000)


def exits():
    try:
        os._exit(4)
    finally:
        print("never")


def prints_parts():
    print("one", end=" ")
    print("line")
    print("rest", end="")


def writes_to_descriptors():
    os.write(1, b"\xff\x1b[2J\n")
    os.write(2, b"to standard error\n")


def spawns_a_python():
    import multiprocessing

    multiprocessing.get_context("spawn").Process(target=print).start()


def asks_a_fork_server():
    import multiprocessing

    multiprocessing.get_context("forkserver").Process(target=print).start()


def needs_subinterpreters():
    import _interpreters


def waits_for_a_database():
    import threading

    one, other = (sqlite3.connect("db", timeout=1, check_same_thread=False) for _ in range(2))
    one.execute("create table t (x)")
    for write in (
        lambda: other.execute("insert into t values (2)"),
        lambda: other.executemany("insert into t values (?)", iter("3")),
    ):
        one.execute("insert into t values (1)")
        threading.Timer(0.5, one.commit).start()
        with other:
            write()
    print(other.execute("select count(*) from t").fetchone(), round(time.time() % 100, 1))
    one.execute("insert into t values (1)")
    try:
        other.execute("insert into t values (2)")
    except sqlite3.OperationalError as error:
        print(error, round(time.time() % 100, 1))


def tells_local_time():
    import datetime as dt

    now = dt.datetime.now()
    hours = [now.hour, dt.datetime.today().hour, dt.datetime.fromtimestamp(time.time()).hour, time.localtime().tm_hour]
    print(hours, dt.datetime.now(dt.UTC).hour, round(time.time() - now.timestamp(), 3))


def describes_its_start():
    import locale
    import sys
    import warnings

    print(sorted(os.environ.items()), oct(os.umask(0)), oct(os.stat(".").st_mode), sys.flags, warnings.filters)
    print(locale.setlocale(locale.LC_ALL, ""), ssl.get_default_verify_paths(), sys.dont_write_bytecode)


def renames_by_keyword():
    os.mkdir("old")
    os.rename(src="old", dst="new")
    print(os.path.isdir("new"))
