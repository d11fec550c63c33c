"""A consumer is killed just after it has taken a lock with a ttl. The lock never expires.

It needs `valkey-server` 9 or later, because Redis before 7.4 has no HEXPIRE.
"""

import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

from huey import RedisHuey

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, client, kill, start_consumer, start_proxy, start_redis

huey = RedisHuey("app", url=URL)


@huey.task()
@huey.lock_task("report", ttl=3)
def report():
    time.sleep(60)


def trial(command):
    killed = threading.Event()

    def forwards(request, reply):
        if command in request:
            kill(consumer)
            killed.set()
        return True

    with ExitStack() as stack:
        start_redis(stack, "valkey-server")
        client.flushall()
        consumer = start_consumer(stack, PROXY_URL=start_proxy(stack, forwards))
        report()
        assert killed.wait(30), "the consumer takes no lock: is this Valkey 9 or later?"
        assert huey.is_locked("report")
        time.sleep(9)
        return huey.is_locked("report"), client.httl("huey.results.app", "app.lock.report")[0]


if __name__ == "__main__":
    from confirm import report  # the name of a task includes its module

    control = trial(b"HEXPIRE")
    fault = trial(b"HSETNX")
    print("(is_locked, HTTL) 9 s after kill -9, with ttl=3. An HTTL of -1 means no expiry.")
    print(f"control, killed after HEXPIRE: {control}\nkilled after HSETNX: {fault}")
    sys.exit(0 if control == (False, -2) and fault == (True, -1) else 1)
