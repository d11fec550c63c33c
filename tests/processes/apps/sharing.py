"""Two peers that use the volume `/shared`. The first argument names the function that a peer runs."""

import fcntl
import mmap
import os
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

SHARED = Path("/shared")


def lock():
    """Wait for the lock that the second argument names, and hold it for two seconds."""
    with (SHARED / "lock").open("a") as file:
        getattr(fcntl, sys.argv[2])(file, fcntl.LOCK_EX)
        print("locked")
        time.sleep(2)
    time.sleep(100)


def append():
    """Keep a file open across a snapshot, while the other peer appends to it and replaces another."""
    with (SHARED / "log").open("ab", buffering=0) as log:
        for step in range(6):
            log.write(os.environ["PEER"].encode())
            new = SHARED / f"{os.environ['PEER']}-{step}"
            new.write_text(new.name)
            new.rename(SHARED / "last")
            print(
                sorted(os.listdir(SHARED)),
                [(path.stat()[1:], path.read_text()) for path in (SHARED / "log", SHARED / "last")],
            )
            time.sleep(0.5)
    time.sleep(1)
    (SHARED / "log").unlink(missing_ok=True)


def map_for_reading():
    (SHARED / "data").write_text("old")
    with (SHARED / "data").open("rb") as file:
        memory = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    time.sleep(2)
    print(memory[:])


def use_one_machine_features():
    import ctypes

    libc = ctypes.CDLL(None)
    libc.inotify_add_watch(libc.inotify_init(), bytes(SHARED), 0x100)
    with suppress(OSError):
        os.mkfifo(SHARED / "pipe")
    with suppress(OSError), socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(SHARED / "socket"))
    (SHARED / "data").write_text("old")
    with suppress(OSError), (SHARED / "data").open("r+b") as file:
        mmap.mmap(file.fileno(), 0)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
