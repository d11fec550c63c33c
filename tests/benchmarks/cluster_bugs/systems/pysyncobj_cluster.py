"""Three members of the store in `pysyncobj_store.py`, and its client. PySyncObj never syncs, so the power stays on."""

import json
import socket

import simharness as sim

SYSTEM = sim.system(
    kv=sim.service(lambda _name, members: ["python", "-m", "pysyncobj_store", *members], replicas=3, ready=8000)
)


class Client:
    def __init__(self, member):
        self.socket = socket.create_connection((member, 8000), timeout=4)
        self.replies = self.socket.makefile("rb")

    def call(self, *request):
        self.socket.sendall(json.dumps(request).encode() + b"\n")
        reply = json.loads(self.replies.readline() or '{"error": "the connection is closed"}')
        if "error" in reply:
            raise ConnectionError(reply["error"])
        return reply["result"]

    def read(self, key):
        return self.call("read", key)

    def write(self, key, value):
        self.call("write", key, value)

    def cas(self, key, expected, new):
        return self.call("cas", key, expected, new)

    def is_leader(self):
        return self.call("status")["is_leader"]

    def status(self):
        return sim.workloads.Status(**self.call("status"))

    def close(self):
        self.replies.close()
        self.socket.close()
