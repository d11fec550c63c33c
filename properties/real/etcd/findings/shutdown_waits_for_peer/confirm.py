"""Freeze a follower of three real members of etcd, and stop the leader. No simulator is involved."""

import signal
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from cluster import cluster

SECONDS = 60

with cluster() as (frozen, _, leader):
    frozen.process.send_signal(signal.SIGSTOP)
    time.sleep(10)  # the leader asks for the members' versions every four seconds
    leader.process.terminate()
    try:
        leader.process.wait(SECONDS)
    except subprocess.TimeoutExpired:
        print(f"The leader still runs {SECONDS} s after SIGTERM.")
        frozen.process.send_signal(signal.SIGCONT)
        leader.process.wait(20)
        print("It has exited once the follower went on.")
    else:
        sys.exit("the leader has exited")
