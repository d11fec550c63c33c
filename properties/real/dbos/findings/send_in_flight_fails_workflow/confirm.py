"""A connection is reset while the COMMIT of a `send` waits for a standby. The workflow ends with ERROR."""

import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import deployment, wait_for


def run(system, name, reset):
    sends = []

    def hook(connection, data, is_request):
        if is_request and b"INSERT INTO dbos.notifications" in data:
            sends.append(connection)
            if len(sends) == 2:
                time.sleep(2)  # time for the other thread to stall the standby

    system.hook = hook
    system.post(f"produce/{name}")
    assert wait_for(lambda: len(sends) == 2)
    with system.stalled_standby():
        assert wait_for(lambda: system.sql("select 1 from pg_stat_activity where wait_event = 'SyncRep'"))
        if reset:
            sends[1].reset()
        time.sleep(4)
    result = system.result(name)
    print(f"{name}: {result}")
    return result


with deployment() as system:
    fault = run(system, "fault", reset=True)
    control = run(system, "control", reset=False)
sys.exit(not (control["output"] == ["a", "b", "c"] and "Nondeterminism" in fault["error"]))
