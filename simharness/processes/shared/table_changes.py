"""The state that a consistency check compares: how each table differs from the start of a trial (ruling SV20)."""

from collections.abc import Collection, Mapping
from typing import Any, Final, Protocol

import msgspec

OBSERVED: Final = "observe"
"""The names of the tables that hold the result of `observe` begin with this."""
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
    row_numbers: dict[str, str] = {}
    """Only for SQLite, whose row numbers cannot be shifted: each column that holds one, with the table that assigns it."""


State = dict[str, TableChanges]
"""The tables that have changed, by name."""


class StateReader(Protocol):
    """Reads the tables of one database. It takes their earlier contents when it is created."""

    tables: Collection[str]
    """The names of its tables (changed or not). Call `changes` first."""

    def changes(self) -> State:
        """Return the committed changes since then."""

    def shift_sequences(self) -> None:
        """Make later ids differ from those of a run without this call."""


def read_changes(readers: Mapping[str, StateReader]) -> State:
    """Return the changes of all databases. A table gets its database's label if an earlier database has the same name.

    Unchanged tables count too. Otherwise a write to one shard would equal the same write to another.
    """
    state: State = {}
    taken: list[str] = []
    for label, reader in readers.items():
        labels = {table: f"{label}.{table}" for table in taken}
        for table, rows in reader.changes().items():
            owners = {column: labels.get(owner, owner) for column, owner in rows.row_numbers.items()}
            state[labels.get(table, table)] = msgspec.structs.replace(rows, row_numbers=owners)
        taken += [*state, *reader.tables]
    return state


class SqliteReply(msgspec.Struct, frozen=True):
    """The reply to `ReadSqlite`."""

    copy: int = 0
    changes: State = {}
    tables: list[str] = []
    """Beside `changes`, the names of all tables."""
    error: str = ""
