"""A key-value store on PySyncObj. A request and its reply are one line of JSON each. Reads go through the log too."""

import json
import os
import socketserver
import sys

from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated


class Store(SyncObj):
    def __init__(self, me, others):
        settings = SyncObjConf(journalFile="journal", fullDumpFile="dump")
        super().__init__(f"{me}:4321", [f"{other}:4321" for other in others], settings)
        self.data = {}

    @replicated
    def write(self, key, value):
        self.data[key] = value

    @replicated
    def read(self, key):
        return self.data.get(key)

    @replicated
    def cas(self, key, expected, new):
        if self.data.get(key) != expected:
            return False
        self.data[key] = new
        return True


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            try:
                reply = {"result": self.perform(*json.loads(line))}
            except SyncObjException as error:
                reply = {"error": str(error.errorCode)}
            self.wfile.write(json.dumps(reply).encode() + b"\n")

    def perform(self, call, *arguments):
        store = self.server.store
        if call == "status":  # without the term, which PySyncObj does not keep across a restart
            status = store.getStatus()
            is_leader = status["leader"] == status["self"]
            follows = status["leader"].host if status["leader"] and not is_leader else None
            return {"is_leader": is_leader, "follows": follows, "index": status["commit_idx"]}
        return getattr(store, call)(*arguments, sync=True, timeout=3)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True

    def __init__(self, store):
        super().__init__(("", 8000), Handler)
        self.store = store


if __name__ == "__main__":
    me = os.environ["PEER"]
    Server(Store(me, [name for name in sys.argv[1:] if name != me])).serve_forever()
