"""Redis drops the connection while the web server queues an import. Celery must reconnect and publish the task."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from redis import Redis

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.doccano.servers import create_project, doccano


def start_import(*, interrupt):
    job = {"uploadIds": [], "task": "SequenceLabeling", "format": "JSONL"}
    broker.delete("celery")
    broker.client_pause(300_000, all=False)  # the request waits at its first write
    with ThreadPoolExecutor() as pool:
        response = pool.submit(client.post, f"{project}/upload", json=job)
        while not response.done() and not broker.info("clients")["blocked_clients"]:
            time.sleep(0.1)
        if interrupt:
            broker.client_kill_filter(_type="normal", skipme=True)
        broker.client_unpause()
    return response.result().status_code, broker.llen("celery")


with doccano() as client:
    broker = Redis.from_url(os.environ["CELERY_BROKER_URL"])
    project = create_project(client)
    # Only the first task of a connection declares the queue.
    declaring, control, publishing = (start_import(interrupt=interrupt) for interrupt in (True, False, True))
print(f"status and queued tasks: no fault {control}, lost at the declaration {declaring}, at the publish {publishing}")
sys.exit(0 if control == publishing == (200, 1) and declaring == (500, 0) else 1)
