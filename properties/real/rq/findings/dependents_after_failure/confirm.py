"""A worker records a failure, and then handles the dependents in a second transaction."""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

import jobs
from loopback import Deployment, kill
from rq import Queue
from rq.job import Dependency


def kill_after_outcome(function):
    """Kill the worker just after it has stored the outcome of the parent. A new worker runs the maintenance."""
    with Deployment() as deployment:
        queue = Queue(connection=deployment.redis)
        child = queue.enqueue(jobs.work, depends_on=Dependency([queue.enqueue(function)], allow_failure=True))
        port = deployment.proxy(rb"(failed|successful)_job_count.*EXEC", lambda: kill(deployment.worker.pid), "reply")
        deployment.work(port)
        deployment.work(deployment.port)
        return child.get_status().value, f"{queue.started_job_registry.count} executions left to recover"


def delay_dependents(function):
    """Delay one worker's WATCH of the dependents until the other parent has finished on another worker."""
    with Deployment() as deployment:
        first = Queue("first", deployment.redis)
        second = Queue("second", deployment.redis)
        parents = [first.enqueue(function), second.enqueue(jobs.work)]
        child = first.enqueue(jobs.work, depends_on=Dependency(parents, allow_failure=True))
        port = deployment.proxy(rb"WATCH.*:dependents", lambda: deployment.work(deployment.port, "second"))
        deployment.work(port, "first")
        return deployment.count("Ended", child.id)


with ThreadPoolExecutor() as pool:
    killed = list(pool.map(kill_after_outcome, [jobs.work, jobs.fail]))
    delayed = list(pool.map(delay_dependents, [jobs.work, jobs.fail]))
print("kill -9, the parent succeeds (control): the dependent job is", killed[0])
print("kill -9, the parent fails:", killed[1])
print("delay, the parent succeeds (control): runs of the dependent job:", delayed[0])
print("delay, the parent fails:", delayed[1])
sys.exit(0 if [status for status, _ in killed] == ["finished", "deferred"] and delayed == [1, 2] else 1)
