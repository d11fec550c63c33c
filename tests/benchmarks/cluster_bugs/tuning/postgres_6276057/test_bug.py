from patroni_cluster import Client, cluster

import simharness as sim

# The numbers are only labels, and may begin again after a failover.
SCHEMA = """
create unlogged sequence labels;
create table items (value int, label bigint default nextval('labels'));
"""
SYSTEM = cluster(SCHEMA, synchronous_mode=True, synchronous_mode_strict=True)


@sim.test(SYSTEM)
def test_set(world):
    world.check_workload(sim.workloads.Set(), Client, members="pg", recovery_seconds=90)
