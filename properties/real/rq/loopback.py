"""Real servers and processes for the scripts `findings/*/confirm.py`. Nothing here uses the simulator."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from uuid import uuid4

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry


def wait_until(condition, seconds=30):
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.05)
    return condition()


def kill(pid):
    """`kill -9` a process and its children, as when its container is killed."""
    with contextlib.suppress(ProcessLookupError, FileNotFoundError):
        os.kill(pid, signal.SIGSTOP)
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            kill(int(child))
        os.kill(pid, signal.SIGKILL)


class Deployment(contextlib.ExitStack):
    """A Redis server on a free port, and the processes that use it."""

    def __enter__(self):
        self.directory = self.enter_context(tempfile.TemporaryDirectory())
        self.log = Path(self.directory, "log")
        with socket.create_server(("127.0.0.1", 0)) as unused:
            self.port = unused.getsockname()[1]
        self.start("redis-server", "--bind", "127.0.0.1", "--port", str(self.port), "--save", "")
        self.redis = Redis("127.0.0.1", self.port, retry=Retry(ConstantBackoff(0.1), 300))
        self.redis.ping()
        return self

    def start(self, *command, **env):
        env = {**os.environ, "PYTHONPATH": str(Path(__file__).parent), **env}
        with self.log.open("a") as log:
            process = subprocess.Popen(command, cwd=self.directory, env=env, stdout=log, stderr=log)
        self.callback(lambda: process.poll() is None and (kill(process.pid), process.wait()))
        return process

    def work(self, port, *arguments):
        """Run a worker until its queues are empty. Do not wait for its exit, which can take a minute."""
        name = uuid4().hex
        self.worker = worker = self.start(
            "rq", "worker", "-b", "-n", name, "-u", f"redis://127.0.0.1:{port}", *arguments
        )
        assert wait_until(lambda: worker.poll() is not None or self.redis.hexists(f"rq:worker:{name}", "death"), 60)

    def count(self, kind, job):
        """Return how often a job has printed this event."""
        return self.log.read_text().count(f'{{"kind": "{kind}", "job": "{job}"}}')

    def deliver_lost_request(self):
        """Send Redis the request that the proxy has dropped, and wait for the reply."""
        with socket.create_connection(("127.0.0.1", self.port)) as connection:
            connection.sendall(self.lost_request)
            connection.recv(1 << 16)

    def proxy(self, pattern, fault=lambda: None, lose=None):
        """Start a TCP proxy to Redis, and return its port.

        The first request that matches `pattern` waits for `fault()`. With `lose="request"`, its connection then closes.
        With `lose="reply"`, Redis executes the request first. `self.struck` tells whether a request has matched.
        """
        listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.struck = False

        def forward(source, target, muted, is_request):
            with contextlib.suppress(OSError):
                while (data := source.recv(1 << 16)) and not muted.is_set():
                    if is_request and not self.struck and re.search(pattern, data, re.DOTALL):
                        self.struck = True
                        if lose == "reply":
                            muted.set()
                            target.sendall(data)
                            return  # the other direction ends the connection when the reply arrives
                        fault()
                        if lose == "request":
                            self.lost_request = data
                            break
                    target.sendall(data)
            if muted.is_set():
                fault()
            for end in (source, target):
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)

        def accept():
            with contextlib.suppress(OSError):
                while True:
                    ends = listener.accept()[0], socket.create_connection(("127.0.0.1", self.port))
                    muted = threading.Event()
                    threading.Thread(target=forward, args=(*ends, muted, True), daemon=True).start()
                    threading.Thread(target=forward, args=(*ends[::-1], muted, False), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return listener.getsockname()[1]
