import pymysql
from hypothesis import strategies as st

import simharness as sim

ACCOUNT = {"user": "ann", "password": "it's secret", "database": "shop"}
MIGRATION = "mariadb -h db -u root shop -e 'create table orders (id int primary key)'"
system = sim.system(db=sim.mariadb("max_connections=77", setup=MIGRATION, power_loss=True, **ACCOUNT))


def query(statement):
    with pymysql.connect(host="db", autocommit=True, connect_timeout=2, read_timeout=2, **ACCOUNT) as db:
        cursor = db.cursor()
        cursor.execute(statement)
        return [row[0] for row in cursor]


@sim.test(system, count=st.integers(1, 5))
def test_committed_rows_stay(world, count):
    assert query("select @@max_connections") == [77]
    with world.faults():
        world.concurrently(lambda number: world.retry(query, f"replace into orders values ({number})"), range(count))
    assert world.retry(query, "select id from orders order by id") == list(range(count))
