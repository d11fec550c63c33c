"""Small services, each with one flaw. The argument chooses one."""

import os
import signal
import socket
import sys
import time
from pathlib import Path
from runpy import run_module

from tests.services.apps.seats import ask


def acknowledges_before_it_syncs():
    files = [Path(f"part{number}") for number in range(5)]  # a power loss may keep some
    if ask("store", "READ"):
        assert all(file.exists() and file.read_bytes() for file in files), "an acknowledged job is lost"
        return
    for file in files:
        file.write_bytes(b"done")
    ask("store", "COUNT")
    os.sync()


def sends_two_datagrams():
    with socket.socket(type=socket.SOCK_DGRAM) as channel:
        for word in (b"DEBIT", b"CREDIT"):
            channel.sendto(word, ("test", 9))
            time.sleep(0.001)


def retries_late():
    try:
        ask("store", "COUNT")
    except OSError:
        time.sleep(5)
        ask("store", "COUNT")


def ignores_sigterm():
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    run_module(ask.__module__, run_name="__main__")


if __name__ == "__main__":
    time.sleep(0.5)
    globals()[sys.argv[1]]()
    time.sleep(1_000)
