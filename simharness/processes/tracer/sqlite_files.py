"""Find the rows that a peer has changed and committed in its SQLite databases.

The engine sends `AskSqlite` first to save a baseline, and later to get the changes since that
baseline.

Opening a peer's database directly would wait for its locks, and could change its files. So the
tracer copies each database with its journal while the peer is stopped. SQLite recovers the copy as
after a crash, which drops uncommitted changes. Baselines stay in the tracer's memory, so each
snapshot of the tracer has its own.

Tables are compared as multisets of rows, so an UPDATE appears as one removed and one added row.
"""

import os
import sqlite3
import stat
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

import msgspec

from simharness.processes.disk.disk_calls import PROJECT_CHANGES
from simharness.processes.shared.table_changes import SqliteReply, State, TableChanges, TableRow
from simharness.processes.tracer.shared.peer_disk import PeerDisk, walk
from simharness.processes.tracer.shared.protocol import HOME, AskSqlite
from simharness.support.safe_repr import printable

_HEADER: Final = b"SQLite format 3\0"
_DatabaseCopy = dict[str, bytes]
"""The files of one database, by the suffix of their names. Empty if the database does not exist."""


class _Table(NamedTuple):
    """The contents of a table. `key` and `id_tables` are read only for the new version of a changed table."""

    columns: Sequence[str] = ()
    rows: Sequence[tuple[Any, ...]] = ()
    key: Sequence[str] = ()
    """The columns of the primary key."""
    id_tables: Mapping[str, str] = {}
    """For each column that holds rowids, the table that assigns them."""


class _Versions(NamedTuple):
    """The tables of one database, in the baseline and now."""

    before: dict[str, _Table]
    after: dict[str, _Table]


def read(disk: PeerDisk, request: AskSqlite, scratch: Path) -> SqliteReply:
    """Save a new baseline if `request.since` is None. Otherwise return the changes since that baseline."""
    baseline = {} if request.since is None else dict(disk.sqlite_copies[request.since])
    current: dict[str, _DatabaseCopy] = {}
    project_prefix = f"{disk.files}{PROJECT_CHANGES}/"
    tables: dict[str, _Versions] = {}
    name = ""  # the file being read, for the error message
    try:
        for name, path in _candidate_files(disk, request.writable):
            with open(path, "rb", buffering=0) as file:  # noqa: PTH123  # faster, and a disk may have many files
                if name not in baseline and file.read(len(_HEADER)) != _HEADER:
                    continue
            current[name] = _copy_database(path)
            # A project file is copied to the disk only when the peer first opens it for writing, so
            # its baseline is the original in the project.
            if name not in baseline and request.directory and path.startswith(project_prefix):
                baseline[name] = _copy_database(f"{request.directory}/{path.removeprefix(project_prefix)}")
        if request.since is None:
            disk.sqlite_copies.append(current)
            return SqliteReply(copy=len(disk.sqlite_copies) - 1)
        for name in baseline | current:
            tables[name] = _read_versions(baseline.get(name, {}), current.get(name, {}), scratch)
    except (OSError, sqlite3.Error) as error:
        return SqliteReply(error=f"{name}: {getattr(error, 'strerror', error)}")
    used = {printable(path): is_written for path, is_written in disk.sqlite_use.is_written.items()}
    return msgspec.structs.replace(_compare_tables(tables), used=used)


def _read_versions(old: _DatabaseCopy, new: _DatabaseCopy, scratch: Path) -> _Versions:
    """Read both copies of a database. If their bytes are equal, only the table names are needed."""
    if old == new:
        empty_tables = _read_tables(old, scratch, before=None, only_names=True)
        return _Versions(before=empty_tables, after=empty_tables)
    before = _read_tables(old, scratch, before=None)
    return _Versions(before, after=_read_tables(new, scratch, before))


def _copy_database(path: str) -> _DatabaseCopy:
    parts = {suffix: Path(path + suffix) for suffix in ("", "-wal", "-journal")}
    return {suffix: part.read_bytes() for suffix, part in parts.items() if part.exists()}


def _candidate_files(disk: PeerDisk, writable: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and the real path of each file that is not empty."""
    guest_paths = {
        str(disk.files): "",
        str(disk.volatile): "",
        **disk.volume_paths,
        **{path: path for path in writable},
    }
    for root, guest_path in guest_paths.items():
        entries = walk(root) if Path(root).is_dir() else [(root, os.lstat(root))]
        for path, status in entries:
            if stat.S_ISREG(status.st_mode) and status.st_size:
                name = (guest_path + path.removeprefix(root)).removeprefix(f"{HOME}/")
                yield printable(name), path


def _read_tables(
    copy: _DatabaseCopy, scratch: Path, before: Mapping[str, _Table] | None, *, only_names: bool = False
) -> dict[str, _Table]:
    """Open a copy in a scratch directory and read its tables. With `only_names`, leave them empty."""
    with TemporaryDirectory(dir=scratch) as directory:
        for suffix, content in copy.items():
            Path(directory, f"db{suffix}").write_bytes(content)
        with closing(sqlite3.connect(Path(directory, "db"))) as db:
            db.execute("PRAGMA synchronous = OFF")
            kinds = dict(
                db.execute("SELECT name, type FROM pragma_table_list WHERE name NOT GLOB 'sqlite_*' ORDER BY 1")
            )
            tables: dict[str, _Table] = {}
            for name in [name for name, kind in kinds.items() if kind in ("table", "virtual")]:
                try:
                    tables[name] = _Table() if only_names else _read_table(db, name, before)
                except sqlite3.OperationalError:
                    # A virtual table may need an extension that we lack. Its shadow tables hold its data.
                    shadows = [other for other in kinds if other.startswith(f"{name}_")]
                    if kinds[name] != "virtual" or not shadows:
                        raise
                    tables |= {other: _read_table(db, other, before) for other in shadows}
            return tables


def _read_table(db: sqlite3.Connection, name: str, before: Mapping[str, _Table] | None) -> _Table:
    """Read a table's rows, and also its keys if it has changed since `before`.

    Reading the keys costs as much as reading 500 rows.
    """
    db.text_factory = bytes  # a string need not be valid UTF-8
    columns = [column[1].decode() for column in db.execute(f"PRAGMA table_info({_quoted(name)})")]
    rows = db.execute(f"SELECT {', '.join(map(_quoted, columns))} FROM {_quoted(name)} NOT INDEXED")  # noqa: S608  # quoted
    table = _Table(columns, rows.fetchall())
    db.text_factory = str
    if before is None:
        return table
    if table == before.get(name):
        return before[name]
    id_tables = {column: owner for column in columns if (owner := _id_table(db, name, column))}
    return table._replace(key=_primary_key(db, name), id_tables=id_tables)


def _primary_key(db: sqlite3.Connection, table: str) -> list[str]:
    return [column for (column,) in db.execute("SELECT name FROM pragma_table_info(?) WHERE pk ORDER BY pk", [table])]


def _id_table(db: sqlite3.Connection, table: str, column: str, seen: tuple[tuple[str, str], ...] = ()) -> str | None:
    """Return the value of `TableChanges.id_tables` for a column, if any, following chains of foreign keys.

    `seen` has the (table, column) pairs visited so far, because foreign keys can form a cycle.
    """
    references = """SELECT name, "to", seq FROM pragma_foreign_key_list(?) JOIN sqlite_master ON name = "table" COLLATE NOCASE
        WHERE "from" = ? COLLATE NOCASE"""
    for parent, target, position in db.execute(references, [table, column]).fetchall():
        if (table, column) in seen:
            break
        # A foreign key without a target column refers to the parent's primary key.
        targets = [target] if target else _primary_key(db, parent)[position:]
        if targets:
            return _id_table(db, parent, targets[0], (*seen, (table, column)))
    if [name.lower() for name in _primary_key(db, table)] != [column.lower()]:
        return None
    # Each primary key has an index, unless it is an alias of the rowid.
    key_indexes = db.execute("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", [table]).fetchall()
    is_referenced = bool(seen)
    return table if is_referenced or not key_indexes else None


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _compare_tables(files: Mapping[str, _Versions]) -> SqliteReply:
    """Compare the earlier and the present tables of each file.

    A name that several files use becomes `FILE:TABLE`.
    """
    name_counts = Counter(name for before, after in files.values() for name in before | after)
    state: State = {}
    names: list[str] = []
    for file, (before, after) in files.items():
        labels = {name: f"{file}:{name}" if name_counts[name] > 1 else name for name in before | after}
        names += labels.values()
        for name, table in (before | after).items():
            old = before.get(name, _Table())
            new = after.get(name, _Table())
            if old == new:
                continue
            removed = _rows_only_in(old, new)
            added = _rows_only_in(new, old)
            if removed or added:
                id_tables = {column: labels.get(owner, owner) for column, owner in table.id_tables.items()}
                state[labels[name]] = TableChanges(removed=removed, added=added, key=[*table.key], id_tables=id_tables)
    return SqliteReply(changes=state, tables=names)


def _rows_only_in(table: _Table, other: _Table) -> list[TableRow]:
    rows = Counter(table.rows) - Counter(other.rows if other.columns == table.columns else ())
    return [dict(zip(table.columns, map(_as_json, row), strict=True)) for row in rows.elements()]


def _as_json(value: object) -> object:
    if not isinstance(value, bytes):
        return str(value) if value in (float("inf"), float("-inf")) else value
    try:
        return value.decode()
    except UnicodeDecodeError:
        return f"\\x{value.hex()}"
