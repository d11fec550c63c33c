"""`shutdown()` is called while the scheduler reads the due jobs. A date job runs, and runs again after the restart."""

import os
import signal
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import deployment, wait_for


def run(system, name, during_read):
    system.post(f"once/{name}")
    time.sleep(0.4)  # the scheduler is idle now
    with system.blocked("lock table apscheduler_jobs"):
        if during_read:
            system.app.terminate()
        time.sleep(1)
    if not during_read:
        time.sleep(1)
        system.app.terminate()
    assert system.exits() and system.app.returncode == 0
    system.start_app("background.py")
    time.sleep(3)
    runs = system.count(f"ran {name}")
    print(f"{name}: the job ran {runs} times")
    return runs


with deployment() as system:
    system.start_app("background.py")
    control = run(system, "control", during_read=False)
    fault = run(system, "fault", during_read=True)
sys.exit(not (control == 1 and fault == 2))
