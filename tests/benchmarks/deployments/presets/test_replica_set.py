from hypothesis import strategies as st
from test_mongodb import write_and_read

import simharness as sim


@sim.test(sim.system(db=sim.mongodb(replicas=3)), count=st.integers(1, 5))
def test_a_replica_set_keeps_majority_writes(world, count):
    write_and_read(world, "mongodb://db-1,db-2,db-3/?replicaSet=rs&w=majority", count)
