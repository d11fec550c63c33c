"""Restart a member of a replica set while another one shuts down. Needs `mongod` on PATH, and pymongo."""

import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import pymongo

SECONDS = 20


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def failed_heartbeats(stop_signal):
    """Return how many heartbeats the restarted member reports as failed, after the primary has got this signal."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))

        def start(port):
            data = root / str(port)
            data.mkdir(exist_ok=True)
            command = ["mongod", f"--dbpath={data}", f"--port={port}", "--bind_ip=127.0.0.1", "--nounixsocket"]
            log = stack.enter_context(data.with_suffix(".log").open("w"))
            process = stack.enter_context(subprocess.Popen([*command, "--replSet=rs"], stdout=log))
            stack.callback(process.kill)
            return process

        def connect(port, **options):
            return stack.enter_context(pymongo.MongoClient("127.0.0.1", port, **options))

        ports = [free_port() for _ in range(3)]
        primary, silent, restarting = map(start, ports)
        for port in ports:
            connect(port, directConnection=True).admin.command("ping")
        members = [{"_id": number, "host": f"127.0.0.1:{port}"} for number, port in enumerate(ports)]
        connect(ports[0], directConnection=True).admin.command("replSetInitiate", {"_id": "rs", "members": members})
        connect(ports[0], replicaSet="rs", w=3).shop.orders.insert_one({})
        time.sleep(2)
        restarting.kill()
        restarting.wait()
        silent.send_signal(signal.SIGSTOP)
        primary.send_signal(stop_signal)
        time.sleep(2)
        start(ports[2])
        time.sleep(SECONDS)
        count = root.joinpath(f"{ports[2]}.log").read_text().count("Heartbeat failed")
    print(f"after {stop_signal.name}: {count} failed heartbeats in {SECONDS} s", flush=True)
    return count


control = failed_heartbeats(signal.SIGKILL)
sys.exit(0 if failed_heartbeats(signal.SIGTERM) > 10 * control else 1)
