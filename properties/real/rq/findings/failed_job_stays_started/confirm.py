"""A proxy closes the worker's connection, but delivers its update to `started` after the job has failed.

In the control, Redis gets that update before the connection closes.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

import jobs
from loopback import Deployment
from rq import Queue
from rq.registry import clean_registries


def run(late):
    with Deployment() as deployment:
        queue = Queue(connection=deployment.redis)
        job = queue.enqueue(jobs.work)
        deployment.work(deployment.proxy(rb"MULTI.*\nstarted\r.*EXEC", lose="request" if late else "reply"))
        assert deployment.struck
        assert job.get_status() == "failed"
        if late:
            deployment.deliver_lost_request()
        clean_registries(queue)
        assert job in queue.failed_job_registry
        assert job not in queue.started_job_registry
        status = job.get_status().value
        print(f"{late=}: status {status}, TTL {deployment.redis.ttl(job.key)}")
        return status


sys.exit(0 if (run(late=False), run(late=True)) == ("failed", "started") else 1)
