"""A scheduled job is retried, after an exception or after a redeployment."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from loopback import Deployment, wait_until


def run(is_scheduled, is_redeployed):
    with Deployment() as deployment:
        options = {"retries": 1} if is_redeployed else {"retries": 2, "failures": 1}
        worker = deployment.start_worker()
        deployment.wait_for_sweep()
        deployment.enqueue(seconds=4, scheduled=int(time.time()) if is_scheduled else 0, **options)
        assert wait_until(lambda: deployment.count("Started"))
        if is_redeployed:
            worker.terminate()
            worker.wait(30)
            deployment.redis.set("saq:default:sweep", 1, ex=60)  # no sweep may add a run
            deployment.start_worker()
        assert wait_until(lambda: deployment.count("Ended"))
        time.sleep(6)
        return deployment.count("Ended")


with ThreadPoolExecutor() as pool:
    controls = pool.map(run, [False] * 2, [False, True])
    faults = pool.map(run, [True] * 2, [False, True])
controls, faults = list(controls), list(faults)
print("not scheduled: complete runs after an exception, and after SIGTERM:", controls)
print("scheduled:", faults)
sys.exit(0 if (controls, faults) == ([1, 1], [2, 2]) else 1)
