"""After a crash, the reply to the COMMIT of the recovery is lost. One process runs the workflow twice at once."""

import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import deployment, wait_for


def run(system, name, lose_reply):
    recoveries = []

    def attempts():
        return system.sql(f"select recovery_attempts from dbos.workflow_status where workflow_uuid = '{name}'")[0]

    def hook(connection, data, is_request):
        if is_request and b"queue_name=coalesce" in data and not recoveries:
            recoveries.append(connection)
        elif lose_reply and not is_request and connection in recoveries and b"COMMIT" in data:
            wait_for(lambda: attempts() == 2)  # the reply is late, and meanwhile the queue starts the workflow
            connection.reset()

    system.post(f"enqueue/{name}")
    assert wait_for(lambda: attempts() == 1)
    system.kill_app()
    system.hook = hook
    system.start_app()
    status = system.result(name)["status"]
    overlap = any("overlap" in line for line in system.log)
    print(f"{name}: {status}, started {attempts()} times, steps overlap: {overlap}")
    return overlap


with deployment() as system:
    control = run(system, "control", lose_reply=False)
    fault = run(system, "fault", lose_reply=True)
sys.exit(not (fault and not control))
