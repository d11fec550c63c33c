"""A server that stores a balance with a checksum. Its argument says how it reacts to a wrong checksum."""

import os
import socket
import sys
import time
import zlib
from contextlib import suppress
from pathlib import Path

from hypothesis import Phase, settings

import simharness as sim

BALANCE = b"1234567890" * 4


def serve(reaction):
    path = Path("balance")
    if not path.exists():
        path.write_bytes(BALANCE + b" %d" % zlib.crc32(BALANCE))
    balance, _, checksum = path.read_bytes().partition(b" ")
    if checksum != b"%d" % zlib.crc32(balance):
        if reaction == "exits":
            sys.exit("the balance is corrupted")
        if reaction == "raises":
            raise ValueError("the balance is corrupted")
        if reaction == "crashes":
            balance[999]
        if reaction == "aborts":
            os.abort()
    listener = socket.create_server(("", 80))
    while True:
        with listener.accept()[0] as connection, suppress(OSError):
            connection.sendall(balance)
            if reaction == "exits_late" and checksum != b"%d" % zlib.crc32(balance) and connection.recv(1):
                connection.sendall(b"goodbye")
                time.sleep(0.1)
                sys.exit("an invariant is broken")


def system(reaction, **options):
    return sim.system(bank=sim.service(f"python -m tests.services.apps.balances {reaction}", ready=80, **options))


def read_after_corruption(world):
    with world.faults(sim.fault.DiskCorruption, linger_seconds=0):
        time.sleep(1)
    with suppress(OSError), socket.create_connection(("bank", 80), timeout=1) as connection:
        assert connection.recv(99) == BALANCE, "wrong data"


@settings(max_examples=10, phases=[Phase.generate])
@sim.test(system("ignores"))
def ignores(world):
    read_after_corruption(world)


@sim.test(system("exits", restart="no"))
def exits(world):
    read_after_corruption(world)


@sim.test(system("raises", restart="always", ready_seconds=3))
def raises(world):
    read_after_corruption(world)


@sim.test(system("crashes"))
def crashes(world):
    read_after_corruption(world)


@sim.test(system("aborts", executable=True))
def aborts(world):
    read_after_corruption(world)


@sim.test(system("exits_late"))
def exits_late(world):
    with world.faults(sim.fault.DiskCorruption, linger_seconds=0):
        time.sleep(1)
    with socket.create_connection(("bank", 80), timeout=1) as connection:
        connection.sendall(b"?")
        time.sleep(1)


if __name__ == "__main__":
    serve(sys.argv[1])
