"""Two clients extend one array at different offsets. If both succeed, it must have the values of both."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import concurrently, serially
from properties.real.tiled.real_catalog import ARRAY, catalog

ROUNDS = 30


def in_reverse(*calls):
    return serially(*reversed(calls))


def loses_values(run, key):
    def extend(offset, data):
        return call("PATCH", f"/array/full/{key}?offset={offset}&shape=2&extend=true", data=data).status_code

    call("POST", "/metadata/", {"id": key, **ARRAY}).raise_for_status()
    call("PUT", f"/array/full/{key}", data=b"1122").raise_for_status()
    statuses = run(lambda: extend(2, b"3344"), lambda: extend(4, b"5566"))
    read = call("GET", f"/array/full/{key}")
    if statuses != [200, 200] or read.content == b"112233445566":
        return False
    print(f"  both succeed, but a read answers {read.status_code} {read.content}")
    return True


with catalog() as (call, _):
    control = sum(loses_values(run, run.__name__) for run in (serially, in_reverse))
    raced = sum(loses_values(concurrently, f"raced{n}") for n in range(ROUNDS))
print(f"incomplete arrays: {control} of 2 serial orders, {raced} of {ROUNDS} at the same time")
sys.exit(0 if control == 0 and raced else 1)
