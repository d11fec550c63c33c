"""The test functions of `tests.benchmarks.server_state`."""

from hypothesis import strategies as st

import simharness as sim
from simharness.services.guest.consistency.server_state import server_readers
from simharness.services.guest.consistency.sql_clients import MariadbClient, PostgresClient


def seeded(preset, sizes):
    db, is_postgres = preset(database="shop"), preset is sim.postgres

    def prepare(world):
        query = (PostgresClient if is_postgres else MariadbClient)("db", db.sql_login, "shop").query
        for number, size in enumerate(sizes):
            numbers = f"generate_series(1, {size}) seq" if is_postgres else f"seq_1_to_{size}"
            query(f"""create table t{number} (id serial primary key, name text, n int, price numeric(9, 2), at timestamp);
                insert into t{number} (name, n, price, at) select md5(concat(seq)), seq, seq, now() from {numbers}""")
        return query, server_readers(system).values()

    system = sim.system(db=db, prepare=prepare)

    @sim.test(system, step=st.just("nothing"))
    def test(world, step):
        query, readers = world.prepared
        query("update t0 set n = 0 where id < 4")
        if step == "creation":
            server_readers(system)
        elif step == "changes":
            assert [len(table.added) for reader in readers for table in reader.changes().values()] == [3]
        elif step == "shift":
            for reader in readers:
                reader.shift_sequences()

    return test


SMALL, EVEN, SKEWED = [10] * 10, [500] * 100, [49_010] + [10] * 99
postgres_small = seeded(sim.postgres, SMALL)
postgres_even = seeded(sim.postgres, EVEN)
postgres_skewed = seeded(sim.postgres, SKEWED)
mariadb_small = seeded(sim.mariadb, SMALL)
mariadb_even = seeded(sim.mariadb, EVEN)
mariadb_skewed = seeded(sim.mariadb, SKEWED)
