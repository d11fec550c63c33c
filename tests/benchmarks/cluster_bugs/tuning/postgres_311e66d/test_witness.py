import time
from contextlib import contextmanager

from postgres_cluster import PRIMARY, STANDBY, connect
from test_bug import SYSTEM, Bank, Client

import simharness as sim


@contextmanager
def crash_a_session_of_the_standby(world):
    with connect(PRIMARY) as primary:
        primary.execute("checkpoint")
    yield
    with connect(STANDBY) as standby:
        standby.execute("checkpoint")  # writes pages that are newer than the checkpoint
        standby.execute("alter system set recovery_min_apply_delay = '10s'")  # slows the replay down
        standby.execute("select pg_reload_conf()")
        world.inject(sim.fault.ProcessExit(peer=STANDBY, only_child=True))
        time.sleep(5)


@sim.test(SYSTEM)
def test_crash_reset(world):
    world.check_workload(Bank(), Client, faults=crash_a_session_of_the_standby(world))
