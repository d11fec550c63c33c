"""Two batches create one shared record, and two of their own. Each record with a 2xx must exist."""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from real_servers import RECORDS, kinto

ROUNDS = 20


def loses_a_record(call, run, prefix):
    def send(name):
        requests = [{"method": "PUT", "path": f"{RECORDS}/{prefix}-{id}"} for id in (f"{name}1", "shared", f"{name}2")]
        reply = call("POST", "/batch", {"requests": requests})
        responses = reply.json()["responses"] if reply.ok else []
        return reply.status_code, [(response["path"].removeprefix("/v1"), response["status"]) for response in responses]

    for batch_status, responses in list(run(send, "ab")):
        statuses = [status for _, status in responses]
        later = [call("GET", path).status_code for path, _ in responses]
        if any(status < 300 and found == 404 for status, found in zip(statuses, later, strict=True)):
            print(f"  the batch answers {batch_status} with {statuses}; GET then answers {later}")
            return True
    return False


with kinto() as call, ThreadPoolExecutor(2) as pool:
    control = sum(loses_a_record(call, map, f"control{n}") for n in range(ROUNDS))
    concurrent = sum(loses_a_record(call, pool.map, f"concurrent{n}") for n in range(ROUNDS))
print(f"one after the other: an acknowledged record is missing in {control} of {ROUNDS} rounds")
print(f"at the same time:    an acknowledged record is missing in {concurrent} of {ROUNDS} rounds")
sys.exit(0 if control == 0 and concurrent else 1)
