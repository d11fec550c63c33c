"""A server that does not recover from a restart, in the way that its argument names, and tests of it."""

import json
import socketserver
import sys
import threading
import time
from contextlib import contextmanager, nullcontext
from pathlib import Path
from socket import create_connection

from hypothesis import settings

import simharness as sim

LOG = Path("values")


def serve(trouble):
    trouble = trouble if LOG.exists() else ""
    LOG.touch()
    began = time.monotonic()
    index_lock = threading.Lock()
    print(f"replaying {len(LOG.read_text().split())} values" if trouble else "starting", flush=True)

    def rebuild_index():
        with index_lock:
            threading.Event().wait()

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            born_at = time.monotonic()
            for line in self.rfile:
                while trouble == "heartbeats" and born_at < began + 7:  # only a later connection gets an answer
                    self.wfile.write(b" ")
                    time.sleep(0.1)
                self.wfile.write(json.dumps(answer(*json.loads(line))).encode() + b"\n")

    def answer(call, value=None):
        if trouble in ("locks", "exits_twice"):
            return {"error": trouble}
        if trouble == "errors":
            return {"error": "stream not found" if time.monotonic() > began + 2 else "no leader"}
        if trouble == "late" and time.monotonic() < began + 8:
            return {"error": "still loading"}
        with index_lock, LOG.open("a") as file:
            file.write(f"{value}\n" if call == "add" else "")
        return {"result": list(map(int, LOG.read_text().split())), "pages": 50 if trouble == "slow" else 0}

    if trouble == "stuck":
        threading.Thread(target=rebuild_index).start()
    with Path("starts").open("a") as starts:
        starts.write(".")
    if trouble == "exits_twice" and len(Path("starts").read_text()) <= 3:
        sys.exit(3)
    if trouble == "crashes":
        print("cannot decode the peer state", flush=True)
        sys.exit(3)
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    server = socketserver.ThreadingTCPServer(("", 7000), Handler)
    server.handle_error = lambda *_: None
    server.serve_forever()


class LockTimeoutError(ConnectionError):
    pass


class Client:
    def __init__(self, member):
        self.stream = create_connection((member, 7000)).makefile("rwb")

    def ask(self, *request):
        self.stream.write(json.dumps(request).encode() + b"\n")
        self.stream.flush()
        reply = json.loads(self.stream.readline() or '{"error": "closed"}')
        if "error" in reply:
            raise (LockTimeoutError if reply["error"] == "locks" else ConnectionError)(reply["error"])
        return reply

    def add(self, value):
        self.ask("add", value)

    def read_all(self):
        for _ in range(self.ask("read")["pages"]):
            time.sleep(0.1)
            self.ask("read")
        return self.ask("read")["result"]


class SlowClient(Client):
    def read_all(self):
        for _ in range(20):
            time.sleep(0.1)
            values = super().read_all()
        return values


class ClientThatBreaks(Client):
    def read_all(self):
        if len(values := super().read_all()) > 5:
            raise ConnectionError("moved")
        return values


def system_with(trouble):
    command = f"python -m tests.services.apps.recovery_cases {trouble}"
    return sim.system(db=sim.service(command, ready=7000, executable=True, tolerate=["exit status 3"]))


@contextmanager
def restart_at_the_end(world):
    yield
    world.inject(sim.fault.Restart(peers=("db",), down_ns=10**8))
    time.sleep(0.5)


def check(world, client=Client, faults=None):
    options = {"seconds": 1, "timeout_seconds": 1, "recovery_seconds": 4}
    world.check_workload(sim.workloads.Set(), client, faults=faults or restart_at_the_end(world), **options)


def case(trouble, function=check):
    return settings(max_examples=1)(sim.test(system_with(trouble))(function))


def check_slow_client(world):
    check(world, SlowClient)


def check_without_faults(world):
    check(world, ClientThatBreaks, nullcontext())


def check_searched(world):
    check(world, faults=world.faults(sim.fault.Restart, outage_seconds=1))


if __name__ == "__main__":
    serve(sys.argv[1])
else:
    crashes, errors, late, slow, stuck = map(case, ("crashes", "errors", "late", "slow", "stuck"))
    late_with_heartbeat, named_timeout, crashes_twice = map(case, ("heartbeats", "locks", "exits_twice"))
    slow_client = case("none", check_slow_client)
    without_faults = case("none", check_without_faults)
    searched = sim.test(system_with("errors"))(check_searched)
