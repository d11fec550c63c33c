"""Test functions with a planted bug: they retry a write that is not idempotent."""

import simharness as sim

SLOW = {"turn_seconds": 1_800}
"""Under QEMU, the start of a peer takes minutes."""


@sim.test(sim.system(cache=sim.redis("appendonly yes", "appendfsync always", **SLOW), test=SLOW))
def in_redis(world):
    import redis

    client = redis.Redis("cache", socket_timeout=1)
    with world.faults():
        world.retry(client.incr, "count")
    assert world.retry(client.get, "count") == b"1", "written twice"


DB = sim.postgres(setup="psql postgres -c 'create table orders ()'", **SLOW)


@sim.test(sim.system(db=DB, env={"PGHOST": "db"}, test=SLOW))
def in_postgres(world):
    import psycopg

    def execute(statement):
        with psycopg.connect(dbname="postgres", autocommit=True) as connection:
            return connection.execute(statement).fetchone()

    with world.faults():
        world.retry(execute, "insert into orders default values returning 1")
    assert world.retry(execute, "select count(*) from orders") == (1,), "written twice"
