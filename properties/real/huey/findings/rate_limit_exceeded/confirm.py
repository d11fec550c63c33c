"""Without any fault, workers that start a window together reset each other's counts."""

import sys
import time
from contextlib import ExitStack
from pathlib import Path

from collections import Counter

from huey import RedisHuey

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import URL, record, recorded, reset, start_consumer, start_redis, wait_for

huey = RedisHuey("app", url=URL)


@huey.task()
@huey.rate_limit("calls", limit=2, per=2)
def limited():
    record(int(time.time()) // 2)


def trial(workers):
    with ExitStack() as stack:
        start_redis(stack)
        reset()
        for _ in range(60):
            limited()
        start_consumer(stack, "-w", str(workers))
        assert wait_for(lambda: len(set(recorded())) > 8)
        return list(Counter(recorded()).values())


if __name__ == "__main__":
    from confirm import limited  # the name of a task includes its module

    control = trial(1)
    race = trial(8)
    print(f"Calls in each window, with limit=2:\ncontrol, 1 worker: {control}\n8 workers: {race}")
    sys.exit(0 if max(control) == 2 and max(race) > 2 else 1)
