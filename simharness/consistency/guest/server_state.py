"""Reads how the tables of PostgreSQL and MariaDB have changed, without transferring the unchanged rows.

A reader copies all rows into one temporary table, each as JSON with a 64-bit hash. Later the server counts the hashes
on both sides, and sends only the rows whose counts differ. Holding a snapshot would save the copy, but it loses the rows
of a truncated or dropped table, and it blocks `CREATE INDEX CONCURRENTLY`. Between calls, a reader holds no lock. It
does not queue for one either, which could deadlock with the application: it rolls back and retries.
"""

import json
import time
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from decimal import Decimal
from typing import ClassVar, Final, NamedTuple, TypeVar

from simharness.consistency.guest.sql_clients import MariadbClient, PostgresClient, SqlClient, SqlError
from simharness.processes.shared.table_changes import State, StateReader, TableChanges
from simharness.services.system.definitions import ServiceSystem, SqlLogin

_T = TypeVar("_T")
_SHIFT: Final = 7
"""The first sequence skips this many ids, the second twice as many, and so on."""
_RETRY_SECONDS: Final = (0.1, 0.3, 0.6, 1, 2, 3, 5, 8)


def server_readers(system: ServiceSystem) -> dict[str, StateReader]:
    """Return a reader for each database of each SQL preset, by a label such as `db.shop`. Call it in the test peer.

    Binary values are hexadecimal strings, a number that a float would round is a string, and a JSON null is `"null"`.

    Raises:
        SqlError: If a database cannot be read. The readers raise it too.
    """
    readers: dict[str, StateReader] = {}
    for peer, service in system.by_peer.items():
        if login := service.sql_login:
            kind = _PostgresReader if login.dialect == "postgres" else _MariadbReader
            with _naming_errors(peer):
                databases = kind.CLIENT(peer, login, kind.SYSTEM_DATABASE).query(kind.DATABASES)
            readers |= {f"{peer}.{name}": kind(peer, login, name, databases) for name in sorted(databases)}
    return readers


@contextmanager
def _naming_errors(label: str) -> Iterator[None]:
    try:
        yield
    except (OSError, SqlError, ValueError) as error:
        message = f"cannot read the tables of {label}: {error}"
        if isinstance(error, SqlError) and error.transient:
            message += ". Does a transaction keep a table locked? End it before the check"
        raise SqlError(message) from None


class _Table(NamedTuple):
    """A table or one partition. `source`, `content` and `hash` are SQL. Hashes are comparable only if all fields are equal."""

    name: str
    key: tuple[str, ...]
    source: str
    content: str
    hash: str
    storage: str = ""


class _Column(NamedTuple):
    table: str
    name: str


class _Reader(ABC):
    CLIENT: ClassVar[type[SqlClient]]
    SYSTEM_DATABASE: ClassVar[str]
    DATABASES: ClassVar[str]
    SET_UP: ClassVar[str]
    BEGIN: ClassVar[str]
    ID_SOURCES: ClassVar[str]
    """Lists each foreign key as a table, a column, and the table and column that it refers to. A primary key that the
    server generates refers to itself."""

    def __init__(self, peer: str, login: SqlLogin, database: str, databases: list[str]) -> None:
        self._label = f"{peer}.{database}"
        self._databases = set(databases)
        self._numbers: dict[_Table, int] = {}
        with _naming_errors(self._label):
            self._query = self.CLIENT(peer, login, database).query
            self._query(self.SET_UP)
        self._retry(self._copy)
        self._id_tables = self._retry(self._read_id_tables)
        self.tables: Collection[str] = [table.name for table in self._numbers]

    def changes(self) -> State:
        return self._retry(self._compare)

    def shift_sequences(self) -> None:
        self._retry(self._shift)

    @abstractmethod
    def _tables(self) -> Iterator[_Table]: ...

    @abstractmethod
    def _shift(self) -> None: ...

    def _retry(self, action: Callable[[], _T]) -> _T:
        with _naming_errors(self._label):
            for seconds in _RETRY_SECONDS:
                try:
                    return action()
                except SqlError as error:
                    if not error.transient:
                        raise
                self._query("ROLLBACK")
                time.sleep(seconds)
            return action()

    def _numbered_tables(self) -> dict[int, _Table]:
        return {self._numbers.setdefault(table, len(self._numbers)): table for table in sorted(self._tables())}

    def _copy(self) -> None:
        if rows := [f"SELECT {n}, {t.hash}, {t.content} FROM {t.source}" for n, t in self._numbered_tables().items()]:
            self._query(f"DELETE FROM simharness_rows; INSERT INTO simharness_rows {' UNION ALL '.join(rows)}")

    def _read_id_tables(self) -> dict[str, dict[str, str]]:
        """Return `TableChanges.id_tables` for each table."""
        parents: dict[_Column, _Column] = {}
        generated: list[_Column] = []
        for table, name, *parent in sorted(map(json.loads, self._query(self.ID_SOURCES))):
            if parent == [table, name]:
                generated.append(_Column(table, name))
            else:
                parents[_Column(table, name)] = _Column(*parent)

        keys = {table.name: table.key for table in self._numbers}
        id_tables: dict[str, dict[str, str]] = defaultdict(dict)
        for column in (*generated, *parents):
            source = column
            for _ in parents:  # a key may refer to another foreign key. The limit ends a cycle
                if source not in parents:
                    break
                source = parents[source]
            if source in generated or (source != column and keys.get(source.table) == (source.name,)):
                id_tables[column.table][column.name] = source.table
        return id_tables

    def _compare(self) -> State:
        if created := set(self._query(self.DATABASES)) - self._databases:
            raise SqlError(f"the server has a new database, {min(created)}; create it before the check")
        tables = self._numbered_tables()
        current = "".join(f" UNION ALL SELECT {n}, {table.hash}, 1 FROM {table.source}" for n, table in tables.items())
        counts: dict[int, dict[str, int]] = defaultdict(dict)
        for line in self._query(
            f"{self.BEGIN}; SELECT CONCAT(tab, ' ', hash, ' ', SUM(n)) FROM "
            f"(SELECT tab, hash, -1 AS n FROM simharness_rows{current}) r GROUP BY hash, tab HAVING SUM(n) <> 0"
        ):
            tab, row_hash, count = line.split()
            counts[int(tab)][row_hash] = int(count)

        selects = []
        for number, hashes in counts.items():
            if added := ",".join(row_hash for row_hash, count in hashes.items() if count > 0):
                table = tables[number]
                line = f"CONCAT('{number} ', {table.hash}, ' ', {table.content})"
                selects.append(f"SELECT {line} FROM {table.source} WHERE {table.hash} IN ({added})")
        if removed := ",".join(key for hashes in counts.values() for key, count in hashes.items() if count < 0):
            selects.append(
                f"SELECT CONCAT(tab, ' ', hash, ' ', content) FROM simharness_rows WHERE hash IN ({removed})"
            )

        # Counting by content cancels a row that was rewritten with the same values.
        rows: dict[str, Counter[str]] = defaultdict(Counter)
        known = list(self._numbers)
        for line in self._query("; ".join([*selects, "COMMIT"])):
            tab, row_hash, content = line.split(" ", 2)
            row = json.loads(content, parse_float=_exact_number, strict=False)
            row.pop("", None)  # see `_json_members`
            rows[known[int(tab)].name][json.dumps(row, sort_keys=True)] += counts[int(tab)].pop(row_hash, 0)
        if any(counts.values()):
            raise SqlError("a table without transactions keeps changing", transient=True)
        keys = {table.name: list(table.key) for table in (*known, *tables.values())}
        changes_by_table = {}
        for name, row_counts in sorted(rows.items()):
            if any(row_counts.values()):
                changes_by_table[name] = TableChanges(
                    removed=[json.loads(row) for row in sorted((-row_counts).elements())],
                    added=[json.loads(row) for row in sorted(row_counts.elements())],
                    key=keys[name],
                    id_tables=self._id_tables.get(name, {}),
                )
        return changes_by_table


def _exact_number(text: str) -> float | str:
    return float(text) if Decimal(repr(float(text))) == Decimal(text) else text


class _Read(NamedTuple):
    snapshot: str
    """PostgreSQL's description of the transactions that had ended before the read."""
    changes: State


class _PostgresReader(_Reader):
    CLIENT = PostgresClient
    SYSTEM_DATABASE = "postgres"
    DATABASES = "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate"
    # The role `replica` fires no event triggers. The set of timeouts depends on the version.
    SET_UP = """BEGIN READ WRITE; SET default_transaction_read_only = off; SET session_replication_role = replica;
        SET default_transaction_isolation = 'read committed'; SET search_path = pg_catalog; SET synchronous_commit = off;
        SET jit = off; SET max_parallel_workers_per_gather = 0; SET work_mem = '256MB'; SET temp_buffers = '256MB';
        SET timezone = UTC; SET extra_float_digits = 1; SET bytea_output = hex; SET log_statement = none;
        SELECT set_config(name, '0', false) FROM pg_settings WHERE name ~ '^(idle.*|statement|transaction)_timeout';
        CREATE TEMPORARY TABLE simharness_rows (tab int, hash bigint, content text); SET lock_timeout = 1; COMMIT"""
    BEGIN = "BEGIN ISOLATION LEVEL REPEATABLE READ"
    ID_SOURCES = """WITH names AS (SELECT attrelid, attnum, attname,
                CASE nspname WHEN 'public' THEN '' ELSE nspname || '.' END || root.relname AS table_name
            FROM pg_attribute JOIN pg_class root ON root.oid = coalesce(pg_partition_root(attrelid), attrelid)
            JOIN pg_namespace n ON n.oid = root.relnamespace),
        sources AS (SELECT conrelid, unnest(conkey) AS own, confrelid, unnest(confkey) AS parent FROM pg_constraint
                WHERE contype = 'f'
            UNION SELECT conrelid, conkey[1], conrelid, conkey[1] FROM pg_constraint
                JOIN pg_depend ON refobjid = conrelid AND ARRAY[refobjsubid::int2] = conkey JOIN pg_sequence ON seqrelid = objid
                WHERE contype = 'p')
        SELECT json_build_array(a.table_name, a.attname, b.table_name, b.attname) FROM sources
        JOIN names a ON (a.attrelid, a.attnum) = (conrelid, own) JOIN names b ON (b.attrelid, b.attnum) = (confrelid, parent)"""
    _TABLES = """SELECT json_build_array(
            CASE nspname WHEN 'public' THEN '' ELSE nspname || '.' END || root.relname,
            ARRAY(SELECT attname FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY(indkey[:indnkeyatts - 1])
                WHERE indrelid = root.oid AND indisprimary ORDER BY attnum),
            c.oid::regclass, columns, concat(c.relfilenode, ' ', c.relnatts))
        FROM pg_class c JOIN pg_class root ON root.oid = coalesce(pg_partition_root(c.oid), c.oid)
        JOIN pg_namespace n ON n.oid = root.relnamespace,
        LATERAL (SELECT string_agg(format(CASE WHEN atttypid IN ('json'::regtype, 'jsonb'::regtype)
                THEN $$CASE t.%1$I::text WHEN 'null' THEN '"null"' ELSE t.%1$I END AS %1$I$$ ELSE 't.%I' END, attname),
            ',' ORDER BY attnum) AS columns FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) a
        WHERE c.relkind IN ('r', 'm') AND c.relispopulated AND c.relpersistence <> 't'
            AND c.relnamespace NOT IN ('pg_catalog'::regnamespace, 'information_schema'::regnamespace)"""

    _latest_read: _Read | None = None

    def _compare(self) -> State:
        # While the server's snapshot stays the same, no transaction that writes has ended.
        (snapshot,) = self._query("SELECT txid_current_snapshot()")
        if self._latest_read is None or self._latest_read.snapshot != snapshot:
            self._latest_read = _Read(snapshot, super()._compare())
        return self._latest_read.changes

    def _tables(self) -> Iterator[_Table]:
        # Within one file, the position and the transaction identify a row version. That is cheaper than its content.
        version = "hashtidextended(t.ctid, t.xmin::text::bigint)"
        for name, key, source, columns, storage in map(json.loads, self._query(self._TABLES)):
            content = f"(SELECT row_to_json(r.*)::text FROM (SELECT {columns or ''}) r)"
            yield _Table(name, tuple(key), f"ONLY {source} t", content, version, storage)

    def _shift(self) -> None:
        self._query(f"""SELECT count(nextval(oid)) FROM (SELECT oid, row_number() OVER (ORDER BY oid) AS number FROM pg_class
            WHERE relkind = 'S' AND relpersistence <> 't') sequences, generate_series(1, {_SHIFT} * number)""")


class _MariadbReader(_Reader):
    CLIENT = MariadbClient
    SYSTEM_DATABASE = "mysql"
    DATABASES = "SHOW DATABASES WHERE `Database` NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')"
    # At a stricter isolation level, INSERT ... SELECT would lock the rows that it copies.
    SET_UP = """SET NAMES utf8mb4 COLLATE utf8mb4_bin; SET sql_mode = 'NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES',
            autocommit = 1, sql_log_bin = 0, sql_safe_updates = 0, time_zone = '+00:00', max_statement_time = 0,
            wait_timeout = 31536000, lock_wait_timeout = 0, innodb_lock_wait_timeout = 0, foreign_key_checks = 0,
            check_constraint_checks = 0, tmp_table_size = 1 << 28, max_heap_table_size = 1 << 28,
            read_buffer_size = 1 << 20, in_predicate_conversion_threshold = 0;
        SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE;
        CREATE TEMPORARY TABLE simharness_rows (tab int, hash bigint NOT NULL, content longtext)
            ENGINE = MyISAM COLLATE utf8mb4_bin"""
    BEGIN = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; BEGIN"
    ID_SOURCES = """SELECT JSON_ARRAY(table_name, column_name, referenced_table_name, referenced_column_name)
            FROM information_schema.key_column_usage WHERE table_schema = DATABASE() AND referenced_table_schema = DATABASE()
        UNION SELECT JSON_ARRAY(table_name, column_name, table_name, column_name) FROM information_schema.columns
            WHERE table_schema = DATABASE() AND column_key = 'PRI' AND extra LIKE '%auto_increment%'"""

    def _catalog(self, view: str, columns: str, condition: str = "TRUE") -> list[list[str]]:
        select = f"SELECT JSON_ARRAY(table_name, {columns}) FROM information_schema.{view}"
        return sorted(map(json.loads, self._query(f"{select} WHERE table_schema = DATABASE() AND {condition}")))

    def _tables(self) -> Iterator[_Table]:
        columns = defaultdict(list)
        for name, *column in self._catalog("columns", "column_name, data_type, column_key"):
            columns[name].append(column)
        for name, _ in self._catalog("tables", "table_type", "table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')"):
            if not columns[name]:
                raise SqlError(f"the table {name} is being altered", transient=True)
            members = ",".join(_json_members(column, kind) for column, kind, _ in columns[name])
            content = f"JSON_OBJECT('' COLLATE utf8mb4_bin,0,{members})"  # the collations of the columns may conflict
            key = tuple(column for column, _, index in columns[name] if index == "PRI")
            # Hashing the JSON would take four times as long.
            values = (_quote(column) + ("+0" if kind == "float" else "") for column, kind, _ in columns[name])
            digest = f"SHA1(CONCAT({','.join(f'QUOTE(BINARY({value}))' for value in values)}))"
            yield _Table(name, key, _quote(name), content, f"CAST(CONV(LEFT({digest}, 16), 16, -10) AS SIGNED)")

    def _shift(self) -> None:
        # ALTER TABLE is slow, and any open transaction that has read the table blocks it. So first try a rolled-back insert.
        counters = ("tables", "auto_increment, engine", "auto_increment IS NOT NULL")
        before = self._catalog(*counters)
        columns = {row[0]: row[1] for row in self._catalog("columns", "column_name", "extra LIKE '%auto_increment%'")}
        triggered = self._query(
            "SELECT event_object_table FROM information_schema.triggers WHERE trigger_schema = DATABASE()"
        )
        sequences = self._catalog("tables", "table_type", "table_type = 'SEQUENCE'")
        shifts = {name: _SHIFT * number for number, (name, *_) in enumerate(before + sequences, start=1)}
        inserts = []
        for name, next_id, engine in before:
            if engine == "InnoDB" and name in columns and name not in triggered:
                last_skipped_id = int(next_id) + shifts[name] - 1
                inserts.append(
                    f"INSERT IGNORE INTO {_quote(name)} ({_quote(columns[name])}) VALUES ({last_skipped_id})"
                )
        self._query("; ".join(["BEGIN", *inserts, "ROLLBACK"]))
        for name, next_id, _ in filter(before.__contains__, self._catalog(*counters)):
            self._query(f"ALTER TABLE {_quote(name)} AUTO_INCREMENT = {int(next_id) + shifts[name]}")
        for name, _ in sequences:
            self._query("DO " + ", ".join([f"NEXTVAL({_quote(name)})"] * shifts[name]))


def _json_members(column: str, kind: str) -> str:
    """Return the arguments of MariaDB's `JSON_OBJECT` for a column. No column has the empty name, so that key is a filler."""
    key = _quote(column, "'")
    value = _quote(column)
    if kind.endswith(("blob", "binary", "geometry", "point", "linestring", "polygon", "collection", "vector")):
        return rf"{key},CONCAT('\x',LOWER(HEX({value})))"
    if kind.endswith(("int", "decimal", "float", "double", "bit", "year")):
        return f"{key},{value}+0"  # drops leading zeros, and keeps all digits of a float
    if kind == "longtext":  # also the type of JSON, whose null must differ from NULL; the later of two equal keys wins
        return f"{key},{value},IF(BINARY {value}='null',{key},''),'null'"
    return f"{key},{value}"


def _quote(name: str, mark: str = "`") -> str:
    return mark + name.replace(mark, mark * 2) + mark
