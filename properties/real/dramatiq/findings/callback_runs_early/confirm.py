"""A worker freezes, so a member of a group is delivered twice. The callback runs before the other member is done."""

import os
import signal
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import GroupCallbacks
from dramatiq.rate_limits.backends import RedisBackend

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, record, recorded, reset, start_redis, start_worker, wait_for

broker = RedisBroker(url=URL, heartbeat_timeout=3000, maintenance_chance=1_000_000)
dramatiq.set_broker(broker)
broker.add_middleware(GroupCallbacks(RedisBackend(url=URL)))


@dramatiq.actor
def work(name, seconds):
    record(f"{name} starts")
    time.sleep(seconds)
    record(name)


def trial(fault):
    with ExitStack() as stack:
        start_redis(stack)
        reset()
        first = start_worker(stack)
        group = dramatiq.group([work.message("fast", 1), work.message("slow", 20)])
        group.add_completion_callback(work.message("callback", 0))
        group.run()
        assert wait_for(lambda: len(recorded()) == 2)
        start_worker(stack)
        if fault:
            os.killpg(first.pid, signal.SIGSTOP)
            assert wait_for(lambda: "fast" in recorded())  # the second worker has taken over
            os.killpg(first.pid, signal.SIGCONT)
        assert wait_for(lambda: "callback" in recorded())
        return [line for line in recorded() if "starts" not in line]


if __name__ == "__main__":
    control = trial(False)
    fault = trial(True)
    print(f"Completed, in order:\ncontrol: {control}\na worker freezes: {fault}")
    sys.exit(0 if control == ["fast", "slow", "callback"] and "slow" not in fault else 1)
