"""An actor fails while Redis is down. Its retry is not enqueued, but the message is acknowledged."""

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


@dramatiq.actor(min_backoff=100)
def work():
    record("attempt")
    if recorded() == ["attempt"]:
        time.sleep(2)
        raise RuntimeError("the first attempt fails")
    record("success")


def trial(fault):
    with ExitStack() as stack:
        server = start_redis(stack)
        reset()
        start_worker(stack)
        work.send()
        assert wait_for(recorded)
        if fault:
            kill(server)
            time.sleep(4)
            start_redis(stack)
        assert wait_for(lambda: not client.keys("*.msgs"))  # no queue has the message, nor has the dead letter queue
        return recorded()


if __name__ == "__main__":
    control = trial(False)
    fault = trial(True)
    print(f"Until Redis has no message left:\ncontrol: {control}\nRedis restarts: {fault}")
    sys.exit(0 if "success" in control and fault == ["attempt"] else 1)
