"""A fetch is in flight during a graceful shutdown. The worker exits without returning all messages of that fetch."""

import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, client, record, recorded, reset, start_proxy, start_redis, start_worker

dramatiq.set_broker(RedisBroker(url=URL))


@dramatiq.actor
def work(name):
    record(name)
    time.sleep(5)


def trial(fault):
    fetched = threading.Event()

    def forwards(request, reply):
        if b"actor_name" in reply and not fetched.is_set():
            fetched.set()
            time.sleep(4 if fault else 0)  # less than the socket timeout
        return True

    with ExitStack() as stack:
        start_redis(stack)
        reset()
        for number in range(4):
            work.send(number)
        worker = start_worker(stack, PROXY_URL=start_proxy(stack, forwards))
        assert fetched.wait(30)
        time.sleep(0.5)
        worker.terminate()
        assert worker.wait(30) == 0
        kept = sum(client.scard(key) for key in client.keys("*__acks__*"))
        return {"run": len(recorded()), "queued": client.llen("dramatiq:default"), "kept": kept}


if __name__ == "__main__":
    control = trial(False)
    fault = trial(True)
    print(f"Four messages, after the worker has exited with 0:\ncontrol: {control}\na slow reply: {fault}")
    sys.exit(0 if control["kept"] == 0 and fault["kept"] > 0 else 1)
