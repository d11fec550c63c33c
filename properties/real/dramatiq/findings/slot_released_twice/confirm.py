"""The reply to the EXEC of a release is lost. The limiter frees two slots, and then admits too many holders."""

import sys
import threading
from contextlib import ExitStack
from pathlib import Path

from dramatiq.rate_limits import ConcurrentRateLimiter
from dramatiq.rate_limits.backends import RedisBackend

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import client, start_proxy, start_redis


def trial(fault):
    lose_reply = threading.Event()

    def forwards(request, reply):
        if lose_reply.is_set() and b"EXEC" in request:
            lose_reply.clear()
            return False
        return True

    with ExitStack() as stack:
        start_redis(stack)
        client.flushall()
        limiter = ConcurrentRateLimiter(RedisBackend(url=start_proxy(stack, forwards)), "slots", limit=2)
        stack.enter_context(limiter.acquire())  # holds one slot until the end
        with limiter.acquire():
            if fault:
                lose_reply.set()
        return 1 + sum(stack.enter_context(limiter.acquire(raise_on_failure=False)) for _ in range(5))


if __name__ == "__main__":
    control = trial(False)
    fault = trial(True)
    print(f"Holders at once, with limit=2:\ncontrol: {control}\none lost reply: {fault}")
    sys.exit(0 if control == 2 and fault > 2 else 1)
