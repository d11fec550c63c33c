"""Test functions that read the changes of real database servers."""

import time

import simharness as sim
from simharness.processes.shared.table_changes import TableChanges
from simharness.consistency.guest.server_state import server_readers
from simharness.consistency.guest.sql_clients import MariadbClient, PostgresClient, SqlError

POSTGRES = sim.system(db=sim.postgres("idle_session_timeout=25s", database="shop"))
MARIADB = sim.system(db=sim.mariadb("wait_timeout=25", user="root", password="it's secret", database="shop"))
ODD = '"o\'d`d ""é\\ %s"'


def error_of(action):
    try:
        action()
    except SqlError as error:
        return str(error)
    return ""


def check_ids(system, app, serial_type):
    app(
        """create table pages (id serial primary key); create table authors (id serial primary key);
        create table codes (id int primary key); create table posts (page INT primary key, foreign key (page) references pages (id));
        create table notes (post INT, author INT, code int, loose INT, foreign key (post) references posts (page),
            foreign key (author) references authors (id), foreign key (code) references codes (id))""".replace(
            "INT", serial_type
        )
    )
    reader = server_readers(system)["db.shop"]
    reader.shift_sequences()
    app(
        "insert into pages values (default); insert into authors values (default); insert into notes (loose) values (1)"
    )
    changes = reader.changes()
    assert changes["notes"].id_tables == {"post": "pages", "author": "authors", "code": "codes"}, changes
    assert len({1, changes["pages"].added[0]["id"], changes["authors"].added[0]["id"]}) == 3, changes


def check_common_cases(system, connect, lock):
    app, other = connect(), connect()
    app(f"""create table items (id serial primary key, price numeric(30, 2), t json, r text);
        insert into items (price, r) values (1.5, 'a'), (2, 'b'), (3, 'c'), (4, 'd');
        create table unused (id serial primary key); create view seen as select * from items;
        create table {ODD} ({ODD} int); insert into {ODD} values (1), (1), (1), (2);
        create table emptied as select 1 as n; create table dropped as select 1 as n;
        create table widened as select 1 as n; create table refilled as select 1 as n""")
    other("begin; update items set r = 'late' where id = 3")
    reader = server_readers(system)["db.shop"]
    reader.shift_sequences()
    assert reader.changes() == {}
    app(f"""update items set price = 12345678901234567890.01, t = '{{"a": [1]}}', r = 'é😀' where id = 1;
        update items set r = r where id = 2; update items set t = 'null' where id = 4; insert into unused values (default);
        delete from {ODD}; insert into {ODD} values (1), (2), (2); truncate emptied; drop table dropped;
        create table created as select 1 as n; alter table widened add m int default 2;
        truncate refilled; insert into refilled values (1)""")
    odd, fourth = ODD[1:-1].replace('""', '"'), {"id": 4, "price": 4, "t": None, "r": "d"}
    changes = reader.changes()
    unused_id = changes["unused"].added[0]["id"]
    assert unused_id > 7
    assert changes == {
        "items": TableChanges(
            removed=[{"id": 1, "price": 1.5, "t": None, "r": "a"}, fourth],
            added=[{"id": 1, "price": "12345678901234567890.01", "t": {"a": [1]}, "r": "é😀"}, fourth | {"t": "null"}],
            key=["id"],
            id_tables={"id": "items"},
        ),
        "unused": TableChanges(added=[{"id": unused_id}], key=["id"], id_tables={"id": "unused"}),
        odd: TableChanges(removed=[{odd: 1}] * 2, added=[{odd: 2}]),
        "emptied": TableChanges(removed=[{"n": 1}]),
        "dropped": TableChanges(removed=[{"n": 1}]),
        "created": TableChanges(added=[{"n": 1}]),
        "widened": TableChanges(removed=[{"n": 1}], added=[{"n": 1, "m": 2}]),
    }, changes
    other("commit")
    time.sleep(30)
    assert [row["r"] for row in reader.changes()["items"].added] == ["é😀", "late", "d"]
    app = connect()
    app("create database later")
    assert "db.shop: the server has a new database, later" in error_of(reader.changes)
    app("drop database later")
    app(lock)
    assert "keep a table locked" in error_of(reader.changes)


@sim.test(POSTGRES)
def postgres(world):
    def connect():
        return PostgresClient("db", POSTGRES.services["db"].sql_login, "shop").query

    app = connect()
    app("""create schema s; create table s.parts (n int primary key, b bytea) partition by list (n);
        create table one partition of s.parts for values in (1); create table rest partition of s.parts default;
        create table no_columns (); insert into s.parts values (1, '\\x00ff')""")
    readers = server_readers(POSTGRES)
    app("update s.parts set n = 2")
    moved = TableChanges(removed=[{"n": 1, "b": "\\x00ff"}], added=[{"n": 2, "b": "\\x00ff"}], key=["n"])
    changes = {label: reader.changes() for label, reader in readers.items()}
    assert changes == {"db.postgres": {}, "db.shop": {"s.parts": moved}}, changes
    check_ids(POSTGRES, app, "int")
    check_common_cases(POSTGRES, connect, "begin; lock items")


@sim.test(MARIADB)
def mariadb(world):
    def connect():
        query = MariadbClient("db", MARIADB.services["db"].sql_login, "shop").query
        query("set sql_mode = ansi_quotes; alter database shop charset utf8mb4")
        return query

    app = connect()
    app("""create table parts (n int zerofill, b blob, f bit(3), l text charset latin1, g text charset greek, u uuid, d date)
        partition by hash (n) partitions 2; create sequence s; create table plain (id serial primary key) engine myisam""")
    (reader,) = server_readers(MARIADB).values()
    reader.shift_sequences()
    uuid = "123e4567-e89b-12d3-a456-426655440000"
    app(
        f"insert into parts values (nextval(s), 0x00ff, 5, 'é', 'λ', '{uuid}', '2020-01-02'); insert into plain values ()"
    )
    row = {"n": 15, "b": "\\x00ff", "f": 5, "l": "é", "g": "λ", "u": uuid, "d": "2020-01-02"}
    changes = reader.changes()
    plain = TableChanges(added=[{"id": 8}], key=["id"], id_tables={"id": "plain"})
    assert changes == {"parts": TableChanges(added=[row]), "plain": plain}, changes
    app("""create table close (f float, t text, p point);
        insert into close values (1234567, '', point(1, 2)), (0, 'a', null), (0, null, null)""")
    (reader,) = server_readers(MARIADB).values()
    app("update close set f = if(f, f + 1, 0), t = upper(coalesce(t, 'null'))")
    added = [(row["f"], row["t"]) for row in reader.changes()["close"].added]
    assert added == [(0, "A"), (0, "NULL"), (1234568, "")], added
    check_ids(MARIADB, app, "bigint unsigned")
    check_common_cases(MARIADB, connect, "lock tables items write")
