"""Kill a standalone mongod right after it has acknowledged writes. Needs `mongod` on PATH, and pymongo."""

import itertools
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pymongo

WRITERS = 8
TRIALS = 5


@contextmanager
def server(directory):
    """Run mongod with its default settings, and end it with SIGKILL."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = ["mongod", f"--dbpath={directory}", f"--port={port}", "--bind_ip=127.0.0.1", "--nounixsocket"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            with pymongo.MongoClient("127.0.0.1", port, serverSelectionTimeoutMS=2000) as client:
                for _ in range(30):
                    with suppress(pymongo.errors.ConnectionFailure):
                        client.admin.command("ping")
                        break
                yield client, process
        finally:
            process.kill()


def write_until_killed(client, process, name, concern):
    """Return the ids that the server has acknowledged. The writer of the 200th kills it."""
    # The collection itself is durable, so that only the inserts are in question.
    client.shop.create_collection(name, write_concern=pymongo.WriteConcern(w=1, j=True))
    orders = client.shop.get_collection(name, write_concern=concern)
    numbers = itertools.count()
    acknowledged = set()

    def write(_):
        with suppress(pymongo.errors.ConnectionFailure):
            while len(acknowledged) < 200:
                acknowledged.add(orders.insert_one({"_id": next(numbers)}).inserted_id)
        process.kill()

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))
    return acknowledged


def count_lost(directory, name, **options):
    with server(directory) as (client, process):
        acknowledged = write_until_killed(client, process, name, pymongo.WriteConcern(**options))
    with server(directory) as (client, _):
        lost = len(acknowledged - set(client.shop[name].distinct("_id")))
    print(f"{options}: {len(acknowledged)} writes acknowledged, {lost} lost", flush=True)
    return lost


with tempfile.TemporaryDirectory() as directory:
    control = sum(count_lost(directory, f"control{n}", w=1, j=True) for n in range(3))
    # The journal is written just after the reply, so a trial can be lucky.
    implied = any(count_lost(directory, f"implied{n}", w="majority") for n in range(TRIALS))
    explicit = any(count_lost(directory, f"explicit{n}", w="majority", j=True) for n in range(TRIALS))
sys.exit(0 if control == 0 and implied and explicit else 1)
