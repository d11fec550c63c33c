import time
from contextlib import contextmanager

from nomad_cluster import servers
from test_bug import Launches, NoOverlap, register_job

import simharness as sim

SYSTEM = sim.system(nomad=servers(), prepare=register_job)


@contextmanager
def leader_restarts(world):
    yield
    world.restart(next(member for member in SYSTEM.peers("nomad") if Launches(member).status().is_leader))
    time.sleep(10)


@sim.test(SYSTEM)
def test_leader_changes_after_a_skipped_launch(world):
    world.check_workload(NoOverlap(), Launches, faults=leader_restarts(world), seconds=6)
