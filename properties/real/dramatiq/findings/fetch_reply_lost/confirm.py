"""The reply to a fetch is lost. Its message does not run while that worker lives. The control loses an empty reply."""

import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, kill, record, recorded, reset, start_proxy, start_redis, start_worker, wait_for

dramatiq.set_broker(RedisBroker(url=URL, heartbeat_timeout=5000, maintenance_chance=1_000_000))


@dramatiq.actor
def work(name):
    record(name)


def trial(lost_reply):
    struck = threading.Event()

    def forwards(request, reply):
        if struck.is_set() or b"\nfetch\r" not in request or lost_reply not in reply:
            return True
        struck.set()
        return False

    with ExitStack() as stack:
        start_redis(stack)
        reset()
        worker = start_worker(stack, PROXY_URL=start_proxy(stack, forwards))
        work.send("first")
        assert struck.wait(30)
        work.send("second")
        wait_for(lambda: len(recorded()) == 2, 25)  # five times the heartbeat timeout
        done = sorted(recorded())
        kill(worker)
        start_worker(stack)
        assert wait_for(lambda: "first" in recorded())
        return done


if __name__ == "__main__":
    control = trial(b"*0\r\n")
    fault = trial(b"first")
    print(f"Completed before the worker is replaced:\ncontrol: {control}\nthe reply with a message is lost: {fault}")
    sys.exit(0 if control == ["first", "second"] and fault == ["second"] else 1)
