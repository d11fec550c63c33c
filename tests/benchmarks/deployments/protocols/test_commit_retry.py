"""A planted bug: a client repeats a transaction although its COMMIT may have succeeded."""

import pymysql

import simharness as sim

SCHEMA = "create table accounts (id int primary key, balance int); insert into accounts values (1, 0)"
system = sim.system(db=sim.mariadb(setup=f"mariadb -h db -u root test -e '{SCHEMA}'"))


def connect():
    return pymysql.connect(host="db", user="root", database="test", read_timeout=2, ssl_disabled=True)


def deposit(amount):
    with connect() as db:
        db.cursor().execute("UPDATE accounts SET balance = balance + %s WHERE id = 1", (amount,))
        db.commit()


def balance():
    with connect() as db, db.cursor() as cursor:
        cursor.execute("SELECT balance FROM accounts WHERE id = 1")
        return cursor.fetchone()[0]


@sim.test(system)
def test_a_deposit_counts_once(world):
    with world.faults():
        world.retry(deposit, 10)
    assert world.retry(balance) == 10
