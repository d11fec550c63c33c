import time

from redis_cluster import cluster, connect, system

import simharness as sim


@sim.test(system)
def test_two_nodes_replicate_each_other(world):
    world.partition("redis-1", ["redis-4"])
    cluster("redis-4", "failover", "takeover")
    world.eventually(lambda: connect("redis-1").info()["role"] == "slave")
    # redis-4 still takes redis-1 for a master.
    cluster("redis-4", "flushslots")
    cluster("redis-4", "replicate", cluster("redis-1", "myid"))
    world.heal()
    time.sleep(4)
    cluster("redis-5", "failover", "takeover")
    time.sleep(2)
