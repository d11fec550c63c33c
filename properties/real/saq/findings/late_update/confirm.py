"""A proxy closes the worker's connection at the update to `active`, and delivers that update after the job's retry."""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from loopback import Deployment, wait_until


def run(lose):
    with Deployment() as deployment:

        def hold():
            if lose == "client":
                assert wait_until(lambda: deployment.status() == "complete")

        deployment.start_worker(deployment.proxy(rb'SET.*"status": "active"', hold, lose))
        deployment.wait_for_sweep()
        deployment.enqueue(seconds=0.1, timeout=3, retries=5)
        assert wait_until(lambda: deployment.count("Ended")) and deployment.struck
        time.sleep(20)  # the timeout and three sweeps
        return deployment.status(), deployment.redis.ttl("saq:job:default:a") > 0


control = run("request")
fault = run("client")
print("the update is lost: status, and whether the job expires:", control)
print("it arrives after the retry has completed:", fault)
sys.exit(0 if control == ("complete", True) and fault == ("active", False) else 1)
