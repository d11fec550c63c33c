import psycopg

import simharness as sim

TABLE = "psql -c 'create table lists (key text primary key, list int[])'"
APPEND = "insert into lists values (%s, array[%s]) on conflict (key) do update set list = lists.list || excluded.list"
READ = "select (select list from lists where key = %s)"


class Postgres:
    def __init__(self, member, isolation="serializable"):
        self.db = psycopg.connect(host=member, dbname="postgres", autocommit=True)
        self.db.execute(f"set default_transaction_isolation = '{isolation}'")

    def transaction(self, steps):
        try:
            with self.db.transaction():
                return [self.perform(*step) for step in steps]
        except (psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected) as error:
            raise sim.workloads.Refused(error) from error

    def perform(self, call, key, value):
        if call == "read":
            return self.db.execute(READ, [key]).fetchone()[0]
        self.db.execute(APPEND, [key, value])
        return None


SYSTEM = sim.system(db=sim.postgres(setup=TABLE, power_loss=True))


@sim.test(SYSTEM)
def test_serializable(world):
    world.check_workload(sim.workloads.ListAppend("serializable"), Postgres)
