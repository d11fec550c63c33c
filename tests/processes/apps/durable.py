"""Three correct ways to store a counter. An argument names a step to leave out."""

import itertools
import logging
import mmap
import os
import shutil
import sqlite3
import sys
import tempfile
import threading
import time
import zlib
from contextlib import suppress
from pathlib import Path

log = logging.getLogger(__name__)


def does(step):
    return step not in sys.argv


def sync(descriptor):
    try:
        os.fsync(descriptor)
    except OSError:
        if does("give_up"):
            raise
        time.sleep(0.3)
        sync(descriptor)


def sync_directory(path="."):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


class Replaced:
    def recover(self):
        return int(Path("value").read_text()) if Path("value").exists() else 0

    def store(self, number):
        with open("new" if does("temporary") else "value", "w") as file:
            file.write(str(number))
            file.flush()
            if does("sync"):
                sync(file.fileno())
        os.replace(file.name, "value")
        if does("sync_directory"):
            sync_directory()


class Appended:
    def recover(self):
        self.descriptor, self.size, number = os.open("log", os.O_RDWR | os.O_CREAT), 0, 0
        for line in Path("log").read_bytes().splitlines(keepends=True):
            if does("checksum") and line[-9:] != b"%08x\n" % zlib.crc32(line[:-9]):
                break
            number, self.size = int(line[:-9]), self.size + len(line)
        return number

    def store(self, number):
        record = b"%3000d" % number
        record += b"%08x\n" % zlib.crc32(record)
        os.ftruncate(self.descriptor, self.size)
        os.pwrite(self.descriptor, record, self.size)
        if does("sync"):
            sync(self.descriptor)
        self.size += len(record)


class Database:
    def recover(self):
        self.rows = sqlite3.connect("rows")
        self.rows.execute(f"pragma synchronous = {'extra' if does('sync') else 'off'}")
        for pragma in sys.argv[2:]:
            if "=" in pragma:
                self.rows.execute(f"pragma {pragma}")
        self.rows.execute("create table if not exists t (number primary key, padding)")
        assert self.rows.execute("pragma integrity_check").fetchall() == [("ok",)]
        return self.rows.execute("select coalesce(max(number), 0) from t").fetchone()[0]

    def store(self, number):
        with self.rows:
            self.rows.execute("replace into t values (?, zeroblob(3000))", (number,))


def count():
    store = globals()[sys.argv[1]]()
    while True:
        with suppress(OSError, sqlite3.OperationalError):
            recovered = store.recover()
            break
        time.sleep(0.2)
    log.info({"kind": "Recovered", "number": recovered})
    for number in itertools.count(recovered + 1):
        with suppress(OSError, sqlite3.OperationalError):
            store.store(number)
            log.info({"kind": "Stored", "number": number})
        time.sleep(0.2)


def write(name, text, *, synced=False, flags=os.O_TRUNC):
    descriptor = os.open(name, os.O_CREAT | os.O_WRONLY | flags)
    os.write(descriptor, text.encode())
    if synced:
        os.fsync(descriptor)
    os.close(descriptor)


def map_and_store():
    write("f", "....")
    with open("f", "r+b") as file, mmap.mmap(file.fileno(), 4) as view:
        view[:2] = b"ab"
        view.flush()
        view[2:] = b"cd"


def store_in_two_pages(before, after):
    """Call `before` and `after` with the map."""
    write("f", "." * 8192, synced=True)
    with open("f", "r+b") as file, mmap.mmap(file.fileno(), 0) as view:
        before(view)
        view[0] = view[4096] = ord("x")
        after(view)


def link_nameless(*, synced):
    descriptor = os.open(".", os.O_TMPFILE | os.O_WRONLY)
    os.write(descriptor, b"x")
    if synced:
        os.fsync(descriptor)
    os.write(descriptor, b"y")
    os.link(f"/proc/self/fd/{descriptor}", "f", src_dir_fd=os.open(".", os.O_RDONLY))
    sync_directory()


def print_times():
    """Print the times of files. The first process then removes some, and causes a last change at 1 s."""
    if is_first := os.getpid() == 100:
        os.mkdir("d")
        write("f", "x")
        os.symlink("f", "s")
        os.sync()
    print([os.lstat(name).st_mtime_ns for name in "dfs"])
    if is_first:
        os.remove("f")
        os.remove("s")
        time.sleep(1)
        os.mkdir("last")


def follow_script():
    """Print all files. In the first process, then run the argument, and cause a last change at 1 s."""
    paths = sorted(Path().rglob("*"))
    print({str(path): path.read_text() if path.is_file() else None for path in paths})
    if os.getpid() == 100:
        exec(sys.argv[1], {**globals(), "shutil": shutil, "tempfile": tempfile})  # noqa: S102
        time.sleep(1)
        os.mkdir("last")


def set_up():
    """Do all work at the start."""
    import socket

    socket.gethostbyname(sys.argv[1])
    write("f", "x", synced=True)
    print("ready")
    time.sleep(99)


def answers_in_a_thread():
    """`a` answers before it syncs."""
    import socket

    def serve():
        connection = socket.create_server(("", 1)).accept()[0]
        print("before")
        connection.sendall(b"stored")
        try:
            write("f", "x", synced=True)
        finally:
            print("after")

    if os.environ["PEER"] == "a":
        threading.Thread(target=serve).start()
    else:
        print(socket.create_connection(("a", 1)).recv(9))
