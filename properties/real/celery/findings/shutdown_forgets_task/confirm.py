"""SIGTERM arrives just after the worker has handed a task to its pool. The shutdown takes 30 s, and the task is requeued.

The worker acknowledges the previous task at that moment, so a proxy uses that request to time the signal. It loses nothing.
In the control, the signal arrives later, while the task stores its result.
"""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import Process, Proxy, start_redis

# isort: split
from app import app, work


def run(name, *words):
    with Process("celery -A app worker -c 1 -l INFO", "ready.", REDIS_URL=proxy.url) as worker:
        proxy.hold(*words, action=worker.process.terminate)
        work.delay(1)
        second = work.apply_async([2], task_id=name)
        assert proxy.struck.wait(30)
        start = time.monotonic()
        worker.process.wait(90)
        seconds = time.monotonic() - start
    queued = app.backend.client.llen("celery")
    print(f"{name}: the shutdown took {seconds:.0f} s, the task is {second.state}, messages in the queue: {queued}")
    assert second.successful()
    return seconds > 29, queued


proxy = Proxy()
with start_redis():
    control = run("control", b"SUCCESS", b"control")
    fault = run("fault", b"HDEL", b"unacked")
app.backend.result_consumer.subscribed_to.clear()  # or this script calls the stopped Redis as it exits
sys.exit(0 if (control, fault) == ((False, 0), (True, 1)) else 1)
