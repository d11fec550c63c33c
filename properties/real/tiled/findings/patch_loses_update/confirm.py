"""Two clients patch different metadata keys of one array. If both succeed, it must have both keys."""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import concurrently, serially
from properties.real.tiled.real_catalog import ARRAY, catalog

MERGE = {"content-type": "application/merge-patch+json", "specs": None}
ROUNDS = 40


def outcome(run, key, delay_s=0):
    def patch(metadata, after_s=0):
        time.sleep(after_s)
        return call("PATCH", f"/metadata/{key}", {"metadata": metadata, **MERGE}).status_code

    call("POST", "/metadata/", {"id": key, **ARRAY}).raise_for_status()
    if run(lambda: patch({"color": "red"}), lambda: patch({"barcode": 10}, delay_s)) != [200, 200]:
        return "error"
    metadata = call("GET", f"/metadata/{key}").json()["data"]["attributes"]["metadata"]
    return "kept" if metadata == {"color": "red", "barcode": 10} else "lost"


with catalog() as (call, _):
    control = [outcome(serially, f"control{n}") for n in range(3)]
    raced = [outcome(concurrently, f"raced{n}", delay_s=n / 1000) for n in range(ROUNDS)]
print(f"one after the other: {control}")
print(
    f"up to {ROUNDS} ms apart: {raced.count('lost')} lost updates and {raced.count('error')} errors in {ROUNDS} rounds"
)
sys.exit(0 if set(control) == {"kept"} and "lost" in raced else 1)
