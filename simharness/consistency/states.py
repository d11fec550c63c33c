"""Helpers for the states that a consistency check compares. A state lists the changed rows of each table."""

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.shared.table_changes import State, TableChanges, TableRow

UNCHANGED: Final = TableChanges()
"""The changes of a table that a state does not list."""

_CANONICAL: Final = json.JSONEncoder(sort_keys=True, ensure_ascii=False)
IdsByTable = dict[str, set[str]]
"""The ids are strings, because JSON may have a number in either form."""


class RowChange(NamedTuple):
    """An inserted or updated row."""

    new: TableRow
    old: TableRow
    """The row with the same primary key that it has replaced. Empty for an insert."""
    key: str = ""
    """Its primary key, as canonical text."""

    @property
    def written(self) -> TableRow:
        """The columns that have a new value."""
        return {name: value for name, value in self.new.items() if name not in self.old or self.old[name] != value}


def canonical_text(value: object) -> str:
    """Return JSON that is equal for equal values. Unlike `==`, it tells 1 from True."""
    return _CANONICAL.encode(value)


def row_changes(changes: TableChanges) -> Iterator[RowChange]:
    """Yield each added row with the row that it has replaced."""

    def key_of(row: TableRow) -> str:
        return canonical_text([row.get(column) for column in changes.key])

    old_rows = {key_of(row): row for row in changes.removed} if changes.key else {}
    for row in changes.added:
        yield RowChange(row, old_rows.get(key_of(row), {}), key_of(row))


def new_ids(state: State) -> IdsByTable:
    """Return the keys of the inserted rows. A key that refers to another table is not a new id."""
    ids: IdsByTable = {}
    for table, changes in state.items():
        if len(changes.key) != 1:
            continue
        (column,) = changes.key
        keys = {str(change.new[column]) for change in row_changes(changes) if not change.old and column in change.new}
        if keys and changes.id_tables.get(column, table) == table:
            ids[table] = keys
    return ids


def without_ignored(state: State, ignore: Sequence[str]) -> State:
    """Return a state without the tables and columns that match a pattern, and with its JSON decoded."""

    def is_kept(name: str) -> bool:
        return not any(fnmatchcase(name, pattern) for pattern in ignore)

    def count_rows(table: str, rows: Iterable[TableRow]) -> Counter[str]:
        kept = ({name: _decoded(value) for name, value in row.items() if is_kept(f"{table}.{name}")} for row in rows)
        return Counter(map(json.dumps, kept))

    def has_kept_ids(table: str) -> bool:
        return is_kept(table) and all(is_kept(f"{table}.{column}") for column in state.get(table, UNCHANGED).key)

    remaining: State = {}
    for table in filter(is_kept, state):
        old = count_rows(table, state[table].removed)
        new = count_rows(table, state[table].added)
        if old != new:  # an update of only ignored columns is no change
            removed = [json.loads(row) for row in (old - new).elements()]
            added = [json.loads(row) for row in (new - old).elements()]
            # A reference to an ignored table is only noise, since we no longer know which of its ids are new.
            id_tables = {column: owner for column, owner in state[table].id_tables.items() if has_kept_ids(owner)}
            remaining[table] = replace(state[table], removed=removed, added=added, id_tables=id_tables)
    return remaining


def _decoded(value: object) -> object:
    """Return the document in a text column. SQLite and MariaDB have no other type for JSON."""
    if not (isinstance(value, str) and value.startswith(("{", "["))):
        return value
    try:
        return json.loads(value)
    except ValueError:
        return value


def matching_patterns(state: State, ignore: Sequence[str]) -> list[str]:
    """Return the patterns that match a changed table, or one of its columns."""
    names = list(state)
    for table, changes in state.items():
        names += [f"{table}.{column}" for row in changes.added + changes.removed for column in row]
    return [pattern for pattern in ignore if any(fnmatchcase(name, pattern) for name in names)]
