import time
from contextlib import contextmanager

from patroni_cluster import Client, connect_to_primary
from test_bug import SYSTEM

import simharness as sim


@contextmanager
def add_a_standby_while_the_checkpointer_is_stopped(world):
    standby, other, primary = sorted(SYSTEM.peers("pg"), key=lambda member: Client(member).is_leader())
    world.inject(sim.fault.ProcessSignal(peer=standby))
    world.inject(sim.fault.ProcessSignal(peer=other))
    with connect_to_primary() as db:
        world.eventually(lambda: db.execute("show synchronous_standby_names").fetchone() == ("",))
        time.sleep(5)
        (pid,) = db.execute("select pid from pg_stat_activity where backend_type = 'checkpointer'").fetchone()
        db.execute(f"copy (select where false) to program 'kill -STOP {pid}'")
    world.start(standby)
    time.sleep(15)
    world.partition(primary, [standby])
    yield
    world.kill(primary)
    time.sleep(30)
    world.heal()
    world.start(primary)
    world.start(other)


@sim.test(SYSTEM)
def test_first_standby(world):
    faults = add_a_standby_while_the_checkpointer_is_stopped(world)
    world.check_workload(sim.workloads.Set(), Client, members="pg", faults=faults, seconds=2)
