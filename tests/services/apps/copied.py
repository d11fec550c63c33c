"""A service that counts its requests in a file, and tests that would see the requests of another example."""

from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.request import urlopen

from hypothesis import strategies as st

import simharness as sim


def count():
    with urlopen("http://counter", timeout=5) as response:
        return int(response.read())


SYSTEM = sim.system(
    counter=sim.service("python -m tests.services.apps.copied", ready=80, executable=True),
    prepare=lambda _world: count(),
)


@sim.test(SYSTEM, requests=st.integers(1, 3))
def counts_from_the_start(world, requests):
    assert count() == world.prepared + 1
    for _ in range(requests):
        with world.faults(sim.fault.ProcessExit, linger_seconds=0), suppress(OSError, ValueError):
            count()


@sim.test(SYSTEM)
def expects_no_lost_reply(world):
    replies = []
    with world.faults(sim.fault.ProcessExit, linger_seconds=0), suppress(OSError, ValueError):
        replies.append(count())
    assert replies


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        with Path("requests").open("ab") as file:
            file.write(b".")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % Path("requests").stat().st_size)


if __name__ == "__main__":
    HTTPServer(("0.0.0.0", 80), Handler).serve_forever()
