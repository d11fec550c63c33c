"""A connection is reset while DBOS records the exception of a transaction. The workflow gets another exception."""

import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import deployment, wait_for


def run(system, name, nth):
    """Reset the connection at the nth checkpoint: 1 is that of the charge, 2 that of OutOfStock."""
    seen = []

    def hook(connection, data, is_request):
        if is_request and b"INSERT INTO dbos.datasource_outputs" in data:
            seen.append(data)
            if len(seen) == nth:
                connection.reset()

    system.sql("delete from ledger")
    system.hook = hook
    system.post(f"order/{name}")
    result = system.result(name)
    ledger = system.sql("select entry from ledger")
    assert len(seen) >= nth, "no connection was reset"
    print(f"{name}: {result['status']}, ledger {ledger}, error {result['error'][:100]}")
    return result["status"], ledger


with deployment() as system:
    control = run(system, "control", 1)
    fault = run(system, "fault", 2)
sys.exit(not (control == ("SUCCESS", ["charge", "refund"]) and fault == ("ERROR", ["charge"])))
