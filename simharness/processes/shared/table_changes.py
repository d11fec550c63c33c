"""Describe database state as the rows that have changed in each table.

The consistency check compares the state that different executions of the same requests leave
behind. It creates a `StateReader` per database before the requests, and calls `read_changes` after.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final, Protocol

import msgspec

OBSERVED: Final = "observe"
"""The name prefix of the pseudo-tables that hold the result of the user's `observe` function."""
TableRow = dict[str, Any]
"""The JSON value of each column; None for NULL."""


class TableChanges(msgspec.Struct, frozen=True, kw_only=True):
    """The rows by which a table differs from its earlier contents. Both lists are multisets, and no row is in both.

    An updated row is in `removed` with its old values, and in `added` with its new ones.
    """

    removed: list[TableRow] = []
    added: list[TableRow] = []
    key: list[str] = []
    """The columns of the primary key, if it has one."""
    id_tables: dict[str, str] = {}
    """From the database's catalogue: maps each foreign key to the table whose primary key it holds, in the end.
    A primary key that the database generates maps to its own table."""
    is_response: bool = False
    """Whether this is no table, but holds the bodies of the responses to one request."""


State = dict[str, TableChanges]
"""The tables that have changed, by name."""


class StateReader(Protocol):
    """Reads the changes of one database, relative to its contents when the reader was created."""

    tables: Collection[str]
    """The names of its tables (changed or not). Call `changes` first."""

    def changes(self) -> State:
        """Return the changes committed since the reader was created."""

    def shift_sequences(self) -> None:
        """Make later ids differ from those of a run without this call, by a different amount for each table."""


def read_changes(readers: Mapping[str, StateReader]) -> State:
    """Merge the changes of all databases. A table name that an earlier database has used becomes `label.table`.

    Unchanged tables count too. Otherwise a write to one shard would equal the same write to another.
    """
    state: State = {}
    used_names: list[str] = []
    for label, reader in readers.items():
        qualified_names = {table: f"{label}.{table}" for table in used_names}
        for table, rows in reader.changes().items():
            owners = {column: qualified_names.get(owner, owner) for column, owner in rows.id_tables.items()}
            state[qualified_names.get(table, table)] = msgspec.structs.replace(rows, id_tables=owners)
        used_names += [*state, *reader.tables]
    return state


class SqliteReply(msgspec.Struct, frozen=True):
    """The reply to `ReadSqlite`: the number of a new baseline `copy`, the `changes` since a copy, or an `error`."""

    copy: int = 0
    changes: State = {}
    tables: list[str] = []
    """The names of all tables, changed or not. It is set together with `changes`."""
    used: dict[str, bool] = {}
    """For the path of each database that the peer has used in this run, whether it wrote it. It is set with `changes`."""
    error: str = ""
