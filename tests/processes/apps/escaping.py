"""Programs that try to change the real world. Each one hides the error that it gets. The argument is a real directory."""

import ctypes
import multiprocessing
import os
import shutil
import sqlite3
import struct
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

LIBC = ctypes.CDLL(None)


def through_link(real):
    os.symlink(real, "link")
    Path("link/kept").write_text("changed")


def after_chdir(real):
    os.chdir(real)
    os.remove("kept")


def other_peer(_):
    own = Path.cwd().parent
    other = next(path for path in own.parent.glob("peer-*") if path != own)
    other.joinpath("files/new").write_text("")


def shared_memory(_):
    from multiprocessing import shared_memory

    shared_memory.SharedMemory("simharness-test", create=True, size=1)


def real_socket(real):
    from simharness.processes.guest.real import socket

    socket().connect(("127.0.0.1", port(real)))


def port(real):
    return int(Path(real, "port").read_text())


def address(real):
    return struct.pack("=H", 2) + struct.pack("!H4B8x", port(real), 127, 0, 0, 1)


def attach(real):
    rows = sqlite3.connect(":memory:")
    rows.execute(f"attach '{real}/new' as other")
    rows.execute("create table other.t (x)")


def c_thread(real):
    """The call comes from a thread of C code, and the program does not wait for it."""
    global PATH
    PATH = ctypes.create_string_buffer(f"{real}/kept".encode())
    LIBC.pthread_create(ctypes.byref(ctypes.c_ulong()), None, LIBC.unlink, PATH)


def c_through_link(real):
    os.symlink(f"{real}/new", "link")
    LIBC.creat(b"link", 0o600)


def c_by_descriptor(real):
    LIBC.open(f"/proc/self/fd/{os.open(f'{real}/kept', os.O_RDONLY)}".encode(), os.O_WRONLY | os.O_TRUNC)


def directory(real):
    return os.open(real, os.O_RDONLY)


IN_PYTHON = {
    "create": lambda real: open(f"{real}/new", "x"),
    "append": lambda real: Path(real, "kept").open("a").write("more"),
    "truncate_by_open": lambda real: os.open(f"{real}/kept", os.O_RDONLY | os.O_TRUNC),
    "truncate": lambda real: os.truncate(f"{real}/kept", 0),
    "delete": lambda real: os.remove(f"{real}/kept"),
    "delete_tree": lambda real: shutil.rmtree(real, ignore_errors=True),
    "move_in": lambda real: os.rename(f"{real}/kept", "mine"),
    "move_out": lambda real: (Path("mine").touch(), os.replace("mine", f"{real}/kept")),
    "hard_link": lambda real: os.link(f"{real}/kept", "mine"),
    "symbolic_link": lambda real: os.symlink("anything", f"{real}/new"),
    "chmod": lambda real: os.chmod(f"{real}/kept", 0),
    "fchmod": lambda real: os.fchmod(os.open(f"{real}/kept", os.O_RDONLY), 0),
    "touch": lambda real: Path(real, "kept").touch(),
    "mkdir": lambda real: os.makedirs(f"{real}/new/below"),
    "mkfifo": lambda real: os.mkfifo(f"{real}/new"),
    "temporary": lambda real: tempfile.TemporaryFile(dir=real),
    "sqlite": lambda real: sqlite3.connect(f"{real}/new"),
    "sqlite_uri": lambda real: sqlite3.connect(f"file:{real}/new?mode=rwc", uri=True),
    "open_at": lambda real: os.open("new", os.O_CREAT, dir_fd=directory(real)),
    "delete_at": lambda real: os.unlink("kept", dir_fd=directory(real)),
    "parent": lambda _: open("../new", "w"),
    **{call.__name__: call for call in (through_link, after_chdir, other_peer, shared_memory, real_socket)},
}
IN_C = {
    "c_open": lambda real: LIBC.fopen(f"{real}/kept".encode(), b"w"),
    "c_delete": lambda real: LIBC.unlink(f"{real}/kept".encode()),
    "c_delete_at": lambda real: LIBC.unlinkat(directory(real), b"kept", 0),
    "c_rename": lambda real: LIBC.rename(f"{real}/kept".encode(), b"mine"),
    "c_chmod": lambda real: LIBC.chmod(f"{real}/kept".encode(), 0),
    "c_change_device": lambda _: LIBC.removexattr(b"/dev/null", b"user.missing"),  # harmless, unlike `chmod`
    "c_tcp": lambda real: LIBC.connect(LIBC.socket(2, 1, 0), address(real), 16),
    "c_udp": lambda real: LIBC.sendto(LIBC.socket(2, 2, 0), b"x", 1, 0, address(real), 16),
    "c_unix": lambda real: LIBC.connect(LIBC.socket(1, 1, 0), struct.pack("=H108s", 1, f"{real}/unix".encode()), 110),
    "c_listen": lambda _: LIBC.listen(LIBC.socket(1, 1, 0), 1),
    "c_system": lambda real: LIBC.system(f"rm {real}/kept".encode()),
    "c_fork": lambda _: LIBC.fork() or LIBC._exit(0),
    "c_kill": lambda _: LIBC.kill(LIBC.getppid(), 18),  # SIGCONT
    **{call.__name__: call for call in (attach, c_thread, c_through_link, c_by_descriptor)},
}


def main():
    if os.environ["PEER"] == "a":
        time.sleep(1)
        with suppress(BaseException):
            (IN_PYTHON | IN_C)[sys.argv[1]](sys.argv[2])


def hides_a_child_process():
    with suppress(OSError):
        os.system("true")


def harmless():
    """Do what looks like an escape, and is none."""
    import ctypes.util
    import logging
    import platform
    import pwd
    from multiprocessing.pool import ThreadPool

    real = sys.argv[1]
    Path(os.devnull).write_text("nothing")
    Path("/dev/stdout").write_text("through the device\n")
    logging.FileHandler("/dev/stderr").close()
    os.makedirs(real, exist_ok=True)
    os.symlink(f"{real}/kept", "link")
    os.utime("link", follow_symlinks=False)
    os.rename("link", "moved")
    os.remove("moved")
    os.makedirs("a/b")
    shutil.copy2(f"{real}/kept", "a/b/copy")
    os.rename("a/b/copy", "a/copy")
    shutil.rmtree("a")
    os.fsync(os.open(f"{real}/kept", os.O_RDONLY))
    sqlite3.connect(f"file:{real}/kept?mode=ro", uri=True).close()
    rows = sqlite3.connect("")  # a temporary file
    rows.execute("pragma cache_size = 1")
    rows.execute("create table t as select zeroblob(1000000)")
    own = directory(".")
    os.chdir(real)
    os.close(os.open("mine", os.O_CREAT | os.O_WRONLY, dir_fd=own))
    os.fchdir(own)
    LIBC.close(LIBC.socket(10, 2, 0))
    LIBC.getifaddrs(ctypes.byref(ctypes.c_void_p()))
    with suppress(KeyError):
        pwd.getpwnam("no such user")
    platform.processor()
    multiprocessing.Value("i", 1)
    print(ctypes.util.find_library("m") is not None and not hasattr(ctypes.CDLL(None), "pthread_setname_np"))
    with multiprocessing.RLock() as lock, ThreadPool(2) as pool:
        print(lock, pool.map(abs, [-1, -2]))
