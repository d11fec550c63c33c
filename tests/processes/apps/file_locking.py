"""Programs that lock files."""

import fcntl
import os
import struct
import sys
import threading
import time
from pathlib import Path

WHOLE_FILE = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)
LOCKS = {
    "flock": lambda file: fcntl.flock(file, fcntl.LOCK_EX),
    "open file": lambda file: fcntl.fcntl(file, fcntl.F_OFD_SETLKW, WHOLE_FILE),
    "lockf": lambda file: fcntl.lockf(file, fcntl.LOCK_SH),
    "os.lockf": lambda file: os.lockf(file.fileno(), os.F_TEST, 0),
}


def in_turns():
    start = time.monotonic()

    def work():
        with Path("lock").open("w+") as file:
            LOCKS[sys.argv[1]](file)
            print(round(time.monotonic() - start))
            time.sleep(1)

    for _ in range(3):
        threading.Thread(target=work).start()


def twice():
    with Path("lock").open("w") as first, Path("lock").open("w") as second:
        fcntl.flock(first, fcntl.LOCK_EX)
        fcntl.flock(second, fcntl.LOCK_EX)


def outside():
    with Path(__file__).open() as file:
        LOCKS[sys.argv[1]](file)
