"""A proxy closes one new connection during its handshake. pymongo's retry then sends a `txnNumber` to a standalone.

The controls are the same write without the fault, and `update_many`, which never has a `txnNumber`, with the fault.
Needs `mongod` on PATH.
"""

import socket
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event, Thread

import pymongo

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import HOST, free_port, serve

PORT = free_port()
armed = Event()


def forward(source, target):
    with suppress(OSError):
        while data := source.recv(1 << 16):
            # Only the pool's handshakes negotiate compression, so the monitor's connections stay open.
            if armed.is_set() and b"compression" in data:
                armed.clear()
                break
            target.sendall(data)
    for end in source, target:
        with suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


def accept():
    while True:
        ends = proxy.accept()[0], socket.create_connection((HOST, PORT))
        for direction in ends, ends[::-1]:
            Thread(target=forward, args=direction, daemon=True).start()


def write(method, fault):
    with pymongo.MongoClient(*proxy.getsockname()) as client:
        if fault:
            armed.set()
        try:
            getattr(client.shop.orders, method)({"_id": 1}, {"$inc": {"count": 1}}, upsert=True)
            result = "written"
        except pymongo.errors.PyMongoError as error:
            result = f"{type(error).__name__}: {error}"
    assert not armed.is_set()
    print(f"{method}, {fault=}: {result}")
    return result


proxy = socket.create_server((HOST, 0))
Thread(target=accept, daemon=True).start()
command = ["mongod", "--dbpath=.", f"--port={PORT}", f"--bind_ip={HOST}", "--nounixsocket"]
with TemporaryDirectory() as directory, serve(command, PORT, cwd=directory):
    controls = {write("update_one", fault=False), write("update_many", fault=True)}
    result = write("update_one", fault=True)
sys.exit(0 if controls == {"written"} and "does not support retryable writes" in result else 1)
