"""A server whose start goes wrong, and says why only in its log file."""

import socket
import sys
import time
from pathlib import Path

import simharness as sim


def serve(ending):
    listener = socket.create_server(("127.0.0.1", 7000))
    Path("wal.log").write_bytes(b"\0binary")
    try:
        socket.gethostbyname("seed.example")
    except OSError:
        Path("logs").mkdir(exist_ok=True)
        Path("logs/server").write_text("starting\ncannot join the cluster\n")
    time.sleep(1)
    if ending == "exits":
        sys.exit(4)
    with listener:
        time.sleep(1_000)


def connect(world):
    socket.create_connection(("db", 7000))


def case(ending, *, executable=True, prepare=None, **options):
    command = f"python -m tests.services.apps.start_cases {ending}"
    service = sim.service(command, ready_seconds=3, executable=executable, **options)
    return sim.test(sim.system(db=service, prepare=prepare))(connect)


def connect_later(world):
    time.sleep(0.5)
    connect(world)


if __name__ == "__main__":
    serve(sys.argv[1])
else:
    exits = case("exits", ready="ready")
    never_prints = case("hangs", ready="ready")
    fails_to_prepare = case("hangs", prepare=connect_later)
    program = case("hangs", executable=False, ready="ready")
