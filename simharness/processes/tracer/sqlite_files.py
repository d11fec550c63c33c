"""Finds the committed changes in the SQLite files of a peer.

Opening a guest's database would wait for its locks, and could change its files. So the tracer copies each one with its journal
while no guest runs. SQLite recovers the copy as after a crash, which drops all that is not committed. The earlier copies stay in
the tracer's memory, so each snapshot has its own.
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

from simharness.processes.disk.disk_calls import PROJECT_CHANGES
from simharness.processes.shared.table_changes import SqliteReply, State, TableChanges, TableRow
from simharness.processes.tracer.shared.peer_disk import PeerDisk, walk
from simharness.processes.tracer.shared.protocol import HOME, AskSqlite
from simharness.support.safe_repr import printable

_HEADER: Final = b"SQLite format 3\0"
_Copy = dict[str, bytes]
"""The files of one database, by the suffix of their names."""


class _Table(NamedTuple):
    columns: Sequence[str] = ()
    rows: Sequence[tuple[Any, ...]] = ()
    key: Sequence[str] = ()
    row_numbers: Mapping[str, str] = {}


def read(disk: PeerDisk, request: AskSqlite, scratch: Path) -> SqliteReply:
    """Copy the databases of a disk, or compare them with an earlier copy."""
    earlier = {} if request.since is None else dict(disk.sqlite_copies[request.since])
    present, name, project = dict[str, _Copy](), "", f"{disk.files}{PROJECT_CHANGES}/"
    tables: dict[str, tuple[dict[str, _Table], dict[str, _Table]]] = {}
    try:
        for name, path in _files(disk, request.writable):
            with open(path, "rb", buffering=0) as file:  # noqa: PTH123  # faster, and a disk may have many files
                if name not in earlier and file.read(len(_HEADER)) != _HEADER:
                    continue
            present[name] = _copy_of(path)
            # A file of the project reaches the disk only when a guest first opens it for writing.
            if name not in earlier and request.directory and path.startswith(project):
                earlier[name] = _copy_of(f"{request.directory}/{path.removeprefix(project)}")
        if request.since is None:
            disk.sqlite_copies.append(present)
            return SqliteReply(copy=len(disk.sqlite_copies) - 1)
        for name in earlier | present:
            old, new = earlier.get(name, {}), present.get(name, {})
            before = _tables_of(old, scratch, None, only_names=old == new)
            tables[name] = before, before if old == new else _tables_of(new, scratch, before)
    except (OSError, sqlite3.Error) as error:
        return SqliteReply(error=f"{name}: {getattr(error, 'strerror', error)}")
    return _changes(tables)


def _copy_of(path: str) -> _Copy:
    parts = {suffix: Path(path + suffix) for suffix in ("", "-wal", "-journal")}
    return {suffix: part.read_bytes() for suffix, part in parts.items() if part.exists()}


def _files(disk: PeerDisk, writable: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and the real path of each file that is not empty."""
    for root in (str(disk.files), str(disk.volatile), *writable):
        for path, status in walk(root) if Path(root).is_dir() else [(root, os.lstat(root))]:
            if stat.S_ISREG(status.st_mode) and status.st_size:
                yield printable(path if root in writable else path.removeprefix(root).removeprefix(f"{HOME}/")), path


def _tables_of(
    copy: _Copy, scratch: Path, before: Mapping[str, _Table] | None, *, only_names: bool = False
) -> dict[str, _Table]:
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
                except (
                    sqlite3.OperationalError
                ):  # a virtual table may need an extension. Its shadow tables have its data
                    shadows = [other for other in kinds if other.startswith(f"{name}_")]
                    if kinds[name] != "virtual" or not shadows:
                        raise
                    tables |= {other: _read_table(db, other, before) for other in shadows}
            return tables


def _read_table(db: sqlite3.Connection, name: str, before: Mapping[str, _Table] | None) -> _Table:
    """Read a table. Its keys cost as much as 500 rows, so they are read only if it differs from that in `before`."""
    db.text_factory = bytes  # a string need not be valid UTF-8
    columns = [column[1].decode() for column in db.execute(f"PRAGMA table_info({_quoted(name)})")]
    rows = db.execute(f"SELECT {', '.join(map(_quoted, columns))} FROM {_quoted(name)} NOT INDEXED")  # noqa: S608  # quoted
    table, db.text_factory = _Table(columns, rows.fetchall()), str
    if before is None:
        return table
    if table == before.get(name):
        return before[name]
    numbers = {column: owner for column in columns if (owner := _assigner(db, name, column))}
    return table._replace(key=_key_of(db, name), row_numbers=numbers)


def _key_of(db: sqlite3.Connection, table: str) -> list[str]:
    return [column for (column,) in db.execute("SELECT name FROM pragma_table_info(?) WHERE pk ORDER BY pk", [table])]


def _assigner(db: sqlite3.Connection, table: str, column: str, seen: tuple[tuple[str, str], ...] = ()) -> str | None:
    """Return the table whose row numbers a column holds, also through several foreign keys."""
    references = """SELECT name, "to", seq FROM pragma_foreign_key_list(?) JOIN sqlite_master ON name = "table" COLLATE NOCASE
        WHERE "from" = ? COLLATE NOCASE"""
    for parent, target, position in db.execute(references, [table, column]).fetchall():
        if (table, column) not in seen and (targets := [target] if target else _key_of(db, parent)[position:]):
            return _assigner(db, parent, targets[0], (*seen, (table, column)))
    if [name.lower() for name in _key_of(db, table)] != [column.lower()]:
        return None
    # Each primary key has an index, unless it is an alias of the rowid.
    return None if db.execute("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", [table]).fetchall() else table


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _changes(files: Mapping[str, tuple[dict[str, _Table], dict[str, _Table]]]) -> SqliteReply:
    """Compare the earlier and the present tables of each file. A name that several files use becomes `FILE:TABLE`."""
    uses = Counter(name for before, after in files.values() for name in before | after)
    state: State = {}
    names: list[str] = []
    for file, (before, after) in files.items():
        labels = {name: f"{file}:{name}" if uses[name] > 1 else name for name in before | after}
        names += labels.values()
        for name, table in (before | after).items():
            old, new = before.get(name, _Table()), after.get(name, _Table())
            removed, added = ([], []) if old == new else (_only_in(old, new), _only_in(new, old))
            if removed or added:
                numbers = {column: labels.get(owner, owner) for column, owner in table.row_numbers.items()}
                state[labels[name]] = TableChanges(removed=removed, added=added, key=[*table.key], row_numbers=numbers)
    return SqliteReply(changes=state, tables=names)


def _only_in(table: _Table, other: _Table) -> list[TableRow]:
    rows = Counter(table.rows) - Counter(other.rows if other.columns == table.columns else ())
    return [dict(zip(table.columns, map(_as_json, row), strict=True)) for row in rows.elements()]


def _as_json(value: object) -> object:
    if not isinstance(value, bytes):
        return str(value) if value in (float("inf"), float("-inf")) else value
    try:
        return value.decode()
    except UnicodeDecodeError:
        return f"\\x{value.hex()}"
