"""Remove the leader of three real members of etcd, and keep asking it for its status. No simulator is involved."""

import sys
import time
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from cluster import cluster

TRIALS = 3

for _ in range(TRIALS):
    with cluster() as (follower, _, leader):
        leader_id = leader.post("maintenance/status")["leader"]
        with suppress(OSError):
            follower.post("cluster/member/remove", ID=leader_id)
        for _ in range(40):
            with suppress(OSError):
                leader.post("maintenance/status")
            time.sleep(0.05)
        if panics := [line for line in leader.log.read_text().splitlines() if line.startswith("panic: failed to find")]:
            print(*panics)
            sys.exit(0)
sys.exit("no member has panicked")
