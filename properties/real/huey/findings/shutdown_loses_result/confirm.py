"""The shutdown timeout expires just after a task returns. It gets no SIGNAL_INTERRUPTED, and its chord never ends.

A proxy widens that window: it delays the reply to the first request after the task by 3 s, in both trials.
"""

import sys
import time
from contextlib import ExitStack
from pathlib import Path

from huey import RedisHuey, chord
from huey.signals import SIGNAL_INTERRUPTED

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, record, recorded, reset, start_consumer, start_proxy, start_redis, wait_for

huey = RedisHuey("app", url=URL)


@huey.signal(SIGNAL_INTERRUPTED)
def on_interrupted(signal, task):
    record("interrupted")
    huey.enqueue(task)


@huey.task()
def work():
    record("starts")
    time.sleep(3)
    record("returns")
    return 1


@huey.task()
def collect(results):
    record("callback")


def delay(request, reply):
    if b"HDEL" in request and b"\nr:" in request:
        time.sleep(3)
    return True


def trial(stop_at):
    with ExitStack() as stack:
        start_redis(stack)
        reset()
        options = ("-k", "thread", "-g", "TERM", "-t", "1")
        url = start_proxy(stack, delay)
        consumer = start_consumer(stack, *options, PROXY_URL=url)
        huey.enqueue(chord([member := work.s()], collect.s()))
        assert wait_for(lambda: stop_at in recorded())
        consumer.terminate()
        consumer.wait(30)
        start_consumer(stack, *options, PROXY_URL=url)
        wait_for(lambda: "callback" in recorded(), 20)
        result = huey.result(member.id)
        print(f"SIGTERM when the task {stop_at}: {recorded()}, result {result}")
        return recorded()[-1], result


if __name__ == "__main__":
    from confirm import collect, huey, work  # the name of a task includes its module

    control = trial("starts")
    fault = trial("returns")
    sys.exit(0 if control == ("callback", 1) and fault == ("returns", None) else 1)
