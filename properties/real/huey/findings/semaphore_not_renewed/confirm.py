"""One renewal of a semaphore fails. No other follows, so a second task gets the slot of a running task."""

import sys
import time
from contextlib import ExitStack
from pathlib import Path

from huey import RedisHuey
from huey.contrib.helpers import lock_task_semaphore

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, kill, record, recorded, reset, start_consumer, start_redis, wait_for

huey = RedisHuey("app", url=URL)


@huey.task(retries=60, retry_delay=1)
@lock_task_semaphore(huey, "export", timeout=9)
def export(name, seconds):
    record(f"{name} starts")
    time.sleep(seconds)
    record(f"{name} ends")


def trial(fault):
    with ExitStack() as stack:
        server = start_redis(stack)
        reset()
        start_consumer(stack, "-w", "2")
        export("long", 18)
        assert wait_for(recorded)
        if fault:  # Redis is away for the renewal at 3 s, and back for the one at 6 s
            time.sleep(2)
            kill(server)
            time.sleep(2)
            start_redis(stack)
        export("short", 0)
        assert wait_for(lambda: len(recorded()) == 4)
        return recorded()


if __name__ == "__main__":
    from confirm import export  # the name of a task includes its module

    control = trial(False)
    fault = trial(True)
    print(f"control: {control}\nRedis is down for 2 s: {fault}")
    sys.exit(0 if control[1] == "long ends" and fault[1] == "short starts" else 1)
