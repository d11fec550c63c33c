"""Three members that replicate a counter, with a planted bug for each rule about statuses.

Run it as `python -m tests.services.apps.toy_group`, with the bug in `BUG`. Any member counts a tick, and all take the highest
count that they hear of. Their data is a hash of all ticks. Each member owns every third term, so no votes are needed.
"""

import json
import os
import socket
import sys
import time
import zlib
from contextlib import suppress
from pathlib import Path

PORT = 7000
MEMBERS = ("db-1", "db-2", "db-3")
STATE = Path("state")
BUG = os.environ.get("BUG")


class Member:
    def __init__(self, name):
        self.name = name
        self.has_restarted = STATE.exists() or "NEW" in os.environ
        self.term, self.count, self.data = json.loads(STATE.read_text()) if STATE.exists() else (0, 0, 0)
        if BUG == "forgets its term":
            self.term = 0
        if BUG == "forgets its count":
            self.count = self.data = 0
        self.index_base = 0
        self.leader = None if self.has_restarted else MEMBERS[0]
        self.started_at = self.heard_at = time.monotonic()
        self.save()

    def save(self):
        Path("next").write_text(json.dumps([self.term, self.count, self.data]))
        Path("next").replace(STATE)

    def count_up_to(self, count):
        if BUG == "never catches up" and self.has_restarted and count > self.count + 1:
            return
        for tick in range(self.count + 1, count + 1):
            if not (BUG == "skips ticks" and self.has_restarted and tick < count):
                self.data = zlib.crc32(b"%d" % tick, self.data)
        self.count = max(self.count, count)

    def tick(self):
        self.count_up_to(self.count + 1)

    def beat(self, sender, term, leads, count):
        if self.has_restarted and time.monotonic() < self.started_at + 1.5:
            return  # so that a poll sees what it has recovered
        self.count_up_to(count)
        if leads and term >= self.term:
            if not (BUG == "keeps its old leader" and self.leader not in (None, self.name)):
                self.leader = sender
            self.term, self.heard_at = term, time.monotonic()
        elif term > self.term:
            self.term, self.leader = term, None

    def take_over(self):
        self.term += 1
        while BUG != "shares terms" and MEMBERS[self.term % len(MEMBERS)] != self.name:
            self.term += 1
        self.leader = self.name
        if BUG == "resets its index":
            self.index_base = self.count

    def compact(self):
        if BUG == "compacts in place" and os.environ.get("BATCH") == "1":
            STATE.write_text(json.dumps([self.term, 0, 0]))
            time.sleep(0.15)
        if BUG == "syncs in place":
            with STATE.open("w") as file:
                print(json.dumps([self.term, 0, 0]), file=file, flush=True)
                os.fsync(file)  # takes no time, unless the disk is slow

    def quit(self):
        sys.exit(1)

    def crash(self):
        return self.count / 0

    def status(self):
        leads = self.leader == self.name
        position = {"revision": self.count, "index": self.count - self.index_base, "digest": self.data}
        return {"is_leader": leads, "follows": None if leads else self.leader, "term": self.term, **position}


def serve():
    member = Member(socket.gethostname())
    network = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    network.bind(("", PORT))
    network.settimeout(0.4)
    print("ready", flush=True)
    sent_at = 0
    while True:
        with suppress(OSError):
            data, sender = network.recvfrom(1_000)
            call, *arguments = json.loads(data)
            before = (member.term, member.count)
            result = getattr(member, call)(*arguments)
            if call == "compact" or before != (member.term, member.count):
                member.save()
            if call != "beat":
                network.sendto(json.dumps(result).encode(), sender)
        now = time.monotonic()
        if member.leader != member.name and now - member.heard_at > 2 + MEMBERS.index(member.name):
            member.take_over()
            member.save()
        if now - sent_at > 0.35:
            sent_at = now
            beat = json.dumps(["beat", member.name, member.term, member.leader == member.name, member.count])
            for other in MEMBERS:
                if other != member.name:
                    network.sendto(beat.encode(), (other, PORT))


if __name__ == "__main__":
    serve()
