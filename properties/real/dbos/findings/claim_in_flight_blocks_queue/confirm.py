"""A connection is reset while the COMMIT of a dequeue waits for a standby. The queue stops until a restart."""

import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import deployment, wait_for


def run(system, name, reset):
    claims = []

    def hook(connection, data, is_request):
        if is_request and b"UPDATE dbos.workflow_status SET status" in data and b"recovery_attempts" in data:
            if not claims:
                claims.append(connection)
                time.sleep(2)  # time for the other thread to stall the standby

    system.hook = hook
    system.post(f"enqueue/{name}-1")
    system.post(f"enqueue/{name}-2")
    assert wait_for(lambda: claims)
    with system.stalled_standby():
        assert wait_for(lambda: system.sql("select 1 from pg_stat_activity where wait_event = 'SyncRep'"))
        if reset:
            claims[0].reset()
        time.sleep(3)
    statuses = [system.result(f"{name}-{number}", seconds=15)["status"] for number in (1, 2)]
    print(f"{name}: {statuses}")
    return statuses


with deployment() as system:
    control = run(system, "control", reset=False)
    fault = run(system, "fault", reset=True)
sys.exit(not (control == ["SUCCESS", "SUCCESS"] and fault == ["PENDING", "ENQUEUED"]))
