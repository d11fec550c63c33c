"""Announces each statement of `sqlite3` to the tracer before it runs, while a block records statements.

The methods of connections and cursors are wrapped. A trace callback would wait for the GIL with the mutex of the connection
held, and so deadlock with another thread that binds a value. Outside such a block, a wrapper only reads one byte.
"""

import ctypes
import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial, wraps
from itertools import count
from time import sleep  # not that of gevent: no other greenlet can run during a statement
from typing import Any, Final
from weakref import WeakValueDictionary

from simharness.processes.guest.hooks import after_import, replace
from simharness.processes.tracer.shared.guest_script import request
from simharness.support.safe_repr import printable

_NS: Final = 1_000_000_000
_MAX_CHARS: Final = 60
_PARAMETER: Final = r"""(?s)'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/|(\?\d*|(?<!\w)[:@$]\w+)"""
_BEGINS_IMPLICITLY: Final = r"(?i)\s*(INSERT|UPDATE|DELETE|REPLACE)"


class GuestStatements:
    """The statements of one process."""

    def __init__(self) -> None:
        self._is_watched = ctypes.c_bool()
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._is_watched))  # the tracer may set it while Python exits
        self.flag_address = ctypes.addressof(self._is_watched)
        self._numbers: WeakValueDictionary[int, Callable[[], int]] = WeakValueDictionary()
        self._counter = count()
        after_import("sqlite3.dbapi2", self._install)

    def _install(self, module: Any) -> None:
        self._module = module
        for name in ("execute", "executemany", "executescript"):
            self._wrap_execute(name)
        for name in ("commit", "rollback", "__exit__"):
            self._wrap_end(name)

    def _wrap_execute(self, name: str) -> None:
        original, new_cursor = getattr(self._module.Cursor, name), self._module.Connection.cursor

        @wraps(original)
        def execute(cursor: Any, *arguments: Any) -> Any:
            if self._is_watched.value and arguments and isinstance(sql := arguments[0], str):
                connection = cursor.connection
                self._announce_implicit(connection, sql, is_script=name == "executescript")
                if name == "executemany":
                    arguments = (sql, *[self._announce_rows(connection, sql, rows) for rows in arguments[1:]])
                else:
                    self._announce(connection, *arguments[:2])
            return original(cursor, *arguments)

        replace(self._module.Cursor, name, execute)
        replace(
            self._module.Connection, name, lambda connection, *arguments: execute(new_cursor(connection), *arguments)
        )

    def _wrap_end(self, name: str) -> None:
        original = getattr(self._module.Connection, name)

        @wraps(original)
        def end(connection: Any, *error: Any) -> Any:
            if self._is_watched.value and connection.in_transaction:
                self._announce(connection, "ROLLBACK" if name == "rollback" or any(error[:1]) else "COMMIT")
            return original(connection, *error)

        replace(self._module.Connection, name, end)

    def _announce_implicit(self, connection: Any, sql: str, *, is_script: bool) -> None:
        """Announce the statement that `sqlite3` adds before this one, unless the program has set `autocommit`."""
        if isinstance(getattr(connection, "autocommit", None), bool):
            return
        if connection.in_transaction:
            if is_script:
                self._announce(connection, "COMMIT")
        elif not is_script and connection.isolation_level is not None and re.match(_BEGINS_IMPLICITLY, sql):
            self._announce(connection, f"BEGIN {connection.isolation_level}")

    def _announce_rows(self, connection: Any, sql: str, rows: Iterable[Any]) -> Iterator[Any]:
        for row in rows:
            self._announce(connection, sql, row)
            yield row

    def _announce(self, connection: Any, sql: str, values: Any = ()) -> None:
        if (number := self._numbers.get(id(connection))) is None:
            # A connection has no attributes or weak references, and its address is reused. But it owns its collations.
            number = self._numbers[id(connection)] = partial(int, next(self._counter))
            self._module.Connection.create_collation(connection, "simharness", number)
        text = printable(_with_values(sql, values))
        while wait_ns := request("statement", number(), text, connection.in_transaction):
            sleep(wait_ns / _NS)


def _with_values(sql: str, values: Any) -> str:
    """Return a statement on one line, without comments, and with its parameters as literals."""
    positions: dict[object, int] = {}
    used = 0

    def expand(match: re.Match[str]) -> str:
        nonlocal used
        if not (name := match[1]):
            return match[0] if match[0][0] in "'\"" else " "
        position = int(name[1:] or used + 1) if name[0] == "?" else positions.setdefault(name, used + 1)
        used = max(used, position)
        try:
            return _literal(values[name[1:] if isinstance(values, dict) else position - 1])
        except (LookupError, TypeError, ValueError):  # `sqlite3` reports that
            return name

    return " ".join(re.sub(_PARAMETER, expand, sql).split())


def _literal(value: object) -> str:
    if value is None or isinstance(value, int | float):
        return "NULL" if value is None else str(value + 0)
    if isinstance(value, bytes | bytearray | memoryview):
        return f"x{_literal(value[:_MAX_CHARS].hex())}"
    is_plain = isinstance(value, str) or type(value).__module__ in ("datetime", "decimal", "uuid")
    text = str(value) if is_plain else f"<{type(value).__name__}>"  # code of the program could have side effects
    return "'" + (text if len(text) <= _MAX_CHARS else f"{text[:_MAX_CHARS]}...").replace("'", "''") + "'"
