"""Redis restarts while a worker holds a delayed message. The message does not run while that worker lives."""

import sys
import time
from contextlib import ExitStack
from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, client, kill, record, recorded, reset, start_redis, start_worker, wait_for

broker = RedisBroker(url=URL, heartbeat_timeout=3000, maintenance_chance=1_000_000)
dramatiq.set_broker(broker)


@dramatiq.actor
def work(name):
    record(name)


def trial(fault):
    with ExitStack() as stack:
        server = start_redis(stack)
        reset()
        start_worker(stack)
        assert wait_for(lambda: client.exists("dramatiq:__heartbeats__"))
        work.send_with_options(args=("old",), delay=5000)
        assert wait_for(lambda: client.keys("*__acks__*"))
        if fault:
            kill(server)
            time.sleep(2)
            start_redis(stack)
        work.send_with_options(args=("new",), delay=100)
        assert wait_for(lambda: "new" in recorded())
        return wait_for(lambda: "old" in recorded(), 15)


if __name__ == "__main__":
    control = trial(False)
    fault = trial(True)
    print(f"control: the message runs: {control}\nRedis restarts: the message runs: {fault}")
    sys.exit(0 if control and not fault else 1)
