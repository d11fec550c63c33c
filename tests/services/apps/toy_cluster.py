"""Three members that elect a leader by heartbeats, and log each value that a client adds.

Run it as `python -m tests.services.apps.toy_cluster TIMEOUT_SECONDS`. A member refuses to start if its log is damaged.
"""

import socket
import sys
import time
import zlib
from contextlib import suppress
from pathlib import Path

PORT = 7000
MEMBERS = ("db-1", "db-2", "db-3")


def checked(text: str) -> str:
    return f"{zlib.crc32(text.encode())} {text}\n"


def serve(timeout: float) -> None:
    name = socket.gethostname()
    log = Path("log")
    if log.exists() and any(line != checked(line.partition(" ")[2][:-1]) for line in log.open(errors="replace")):
        sys.exit(1)
    network = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    network.bind(("", PORT))
    network.settimeout(0.3)
    print("ready", flush=True)
    term = 0
    leads = name == MEMBERS[0] and not log.exists()
    heard_at = sent_at = time.monotonic()
    with log.open("a", buffering=1) as file:
        while True:
            with suppress(OSError):
                data, sender = network.recvfrom(1_000)
                verb, argument = data.decode().split()
                if verb == "beat" and int(argument) >= term:
                    term, leads, heard_at = int(argument), False, time.monotonic()
                if verb == "add":
                    file.write(checked(argument))
                if verb != "beat":
                    network.sendto(b"%d" % leads, sender)
            now = time.monotonic()
            if not leads and now - heard_at > timeout + MEMBERS.index(name) / 2:
                term, leads = term + 1 + MEMBERS.index(name), True
            if leads and now - sent_at > 0.25:
                sent_at = now
                for other in MEMBERS:
                    if other != name:
                        network.sendto(b"beat %d" % term, (other, PORT))


class Client:
    def __init__(self, member):
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.connect((member, PORT))

    def add(self, value):
        self.socket.send(b"add %d" % value)
        self.socket.recv(10)

    def is_leader(self):
        self.socket.send(b"role -")
        return self.socket.recv(10) == b"1"

    def close(self):
        self.socket.close()


if __name__ == "__main__":
    serve(float(sys.argv[1]))
