"""A real Redis, real processes and a TCP proxy on loopback, for the scripts findings/*/confirm.py."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path


def wait_for(condition, seconds):
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.1)
    return bool(condition())


class Process:
    """A command that runs in this directory, with its children in a process group of their own."""

    def __init__(self, command, ready, **env):
        self.log = Path(tempfile.mkstemp(dir=DIRECTORY.name)[1])
        env = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"} | env
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                command.split(), cwd=Path(__file__).parent, env=env, stdout=log, stderr=log, start_new_session=True
            )
        if not wait_for(lambda: self.count(ready), 120):
            self.kill()
            raise RuntimeError(f"{command} did not start:\n{self.log.read_text()}")

    def count(self, text):
        return self.log.read_text().count(text)

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.kill()


class Proxy:
    """Forwards connections to Redis, and can close one of them at a chosen request."""

    def __init__(self):
        self.trap = None
        self.struck = threading.Event()
        self.server = socket.create_server(("127.0.0.1", 0))
        self.url = f"redis://127.0.0.1:{self.server.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def cut(self, *words, reply=False, action=lambda: None):
        """Lose the next request that has all words, or only its reply. Call `action` before the connection closes."""
        self.struck.clear()
        self.trap = words, "reply" if reply else "request", action

    def hold(self, *words, action):
        """Call `action` before forwarding the next request that has all words."""
        self.struck.clear()
        self.trap = words, None, action

    def accept(self):
        while True:
            client, _ = self.server.accept()
            redis = socket.create_connection(("127.0.0.1", PORT))
            at_reply = []
            for arguments in (client, redis, at_reply, True), (redis, client, at_reply, False):
                threading.Thread(target=self.forward, args=arguments, daemon=True).start()

    def forward(self, source, target, at_reply, is_request):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                if is_request and self.trap and all(word in data for word in self.trap[0]):
                    (_, lose, action), self.trap = self.trap, None
                    if lose == "reply":
                        at_reply.append(action)
                    else:
                        action()
                        self.struck.set()
                    if lose == "request":
                        break
                elif not is_request and at_reply:
                    at_reply.pop()()
                    self.struck.set()
                    break
                target.sendall(data)
        for end in source, target:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def start_redis():
    return Process(f"redis-server --bind 127.0.0.1 --port {PORT} --dir {DIRECTORY.name}", "Ready to accept")


DIRECTORY = tempfile.TemporaryDirectory()
with socket.create_server(("127.0.0.1", 0)) as probe:
    PORT = probe.getsockname()[1]
os.environ["REDIS_URL"] = f"redis://127.0.0.1:{PORT}"  # app.py reads it, so import this module first
