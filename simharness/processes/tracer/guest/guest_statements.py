"""Announce each `sqlite3` statement to the tracer before it runs.

This lets a test record statements and inject faults between them. The tracer's side is
`tracer/statements.py`, which turns announcements on by writing a flag in this process's memory.
While the flag is off, a statement makes no request.

We wrap the methods of connections and cursors instead of using SQLite's trace callback. That
callback would wait for the GIL while holding the connection's mutex, and so deadlock with another
thread that binds a value.
"""

import ctypes
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from functools import partial, wraps
from itertools import count
from time import sleep  # bound before gevent patches it: no other greenlet can run during a statement
from typing import Any, Final
from weakref import WeakValueDictionary

from simharness.processes.guest.hooks import after_import, before, replace
from simharness.processes.guest.origins import current_origin
from simharness.processes.tracer.shared.guest_script import request
from simharness.support.safe_repr import printable

_NS_PER_SECOND: Final = 1_000_000_000
_MAX_LITERAL_CHARS: Final = 60
_PARAMETER: Final = r"""(?s)'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/|(\?\d*|(?<!\w)[:@$]\w+)"""
"""Group 1 is a parameter. Quoted text and comments match too, so that a `?` in them is skipped."""
_BEGINS_IMPLICITLY: Final = r"(?i)\s*(INSERT|UPDATE|DELETE|REPLACE)"
_CONTROLS_TRANSACTION: Final = r"(?i)\W*(BEGIN|COMMIT|END|ROLLBACK|SAVEPOINT|RELEASE)\b"


class GuestStatements:
    """Wraps `sqlite3` once it is imported. The caller must send `flag_address` to the tracer."""

    def __init__(self) -> None:
        self._is_watched = ctypes.c_bool()
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._is_watched))  # the tracer may set it while Python exits
        self.flag_address = ctypes.addressof(self._is_watched)
        self._connection_numbers: WeakValueDictionary[int, Callable[[], int]] = WeakValueDictionary()
        """By the `id` of each live connection, a callable that returns its serial number."""
        self._counter = count()
        self.records_origins = False
        after_import("sqlite3.dbapi2", self._install)

    def _install(self, module: Any) -> None:
        self._module = module
        self._execute_unannounced = module.Cursor.execute
        before(module, "connect", self._announce_connect)
        replace(sys.modules["sqlite3"], "connect", module.connect)  # a template may have imported the package already
        for name in ("execute", "executemany", "executescript"):
            self._wrap_execute(name)
        for name in ("commit", "rollback", "__exit__"):
            self._wrap_transaction_end(name)

    def _wrap_execute(self, name: str) -> None:
        original = getattr(self._module.Cursor, name)
        new_cursor = self._module.Connection.cursor

        @wraps(original)
        def execute(cursor: Any, *arguments: Any) -> Any:
            if self._is_watched.value and arguments and isinstance(sql := arguments[0], str):
                connection = cursor.connection
                self._announce_implicit(connection, sql, is_script=name == "executescript")
                if name == "executemany":
                    arguments = (sql, *[self._announce_rows(connection, sql, rows) for rows in arguments[1:]])
                elif name == "executescript":
                    for part in split_script(sql, self._module, self._execute_unannounced):
                        self._announce(connection, part)
                        original(cursor, part, *arguments[1:])
                    return cursor
                else:
                    self._announce(connection, *arguments[:2])
            return original(cursor, *arguments)

        replace(self._module.Cursor, name, execute)
        replace(
            self._module.Connection, name, lambda connection, *arguments: execute(new_cursor(connection), *arguments)
        )

    def _wrap_transaction_end(self, name: str) -> None:
        original = getattr(self._module.Connection, name)

        @wraps(original)
        def end(connection: Any, *exc_info: Any) -> Any:
            if self._is_watched.value and connection.in_transaction:
                is_rollback = name == "rollback" or any(exc_info[:1])  # `__exit__` rolls back after an exception
                self._announce(connection, "ROLLBACK" if is_rollback else "COMMIT")
            return original(connection, *exc_info)

        replace(self._module.Connection, name, end)

    def _announce_connect(self, *_arguments: Any, **_options: Any) -> None:
        if self._is_watched.value:
            self._wait_for_tracer(None, "opening a connection", is_in_transaction=False)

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
        """Report a statement, and sleep until the tracer lets it run."""
        if (get_number := self._connection_numbers.get(id(connection))) is None:
            # A connection supports neither attributes nor weak references, and its `id` may be
            # reused. But it keeps its collations alive. Registering the callable as a dummy collation
            # makes our entry disappear together with the connection.
            get_number = self._connection_numbers[id(connection)] = partial(int, next(self._counter))
            self._module.Connection.create_collation(connection, "simharness", get_number)
        text = printable(_inline_parameters(sql, values))
        self._wait_for_tracer(get_number(), text, is_in_transaction=connection.in_transaction)

    def _wait_for_tracer(self, connection_number: int | None, text: str, *, is_in_transaction: bool) -> None:
        origin = current_origin() if self.records_origins else None
        while wait_ns := request("statement", connection_number, text, is_in_transaction, origin):
            sleep(wait_ns / _NS_PER_SECOND)


def split_script(script: str, sqlite: Any, execute: Callable[[Any, str], object]) -> list[str]:
    """Split a script into its atomic parts: whole transactions, and the statements outside them.

    A transaction must stay whole, because each call of `executescript` first commits an open one.
    To find where it ends, even with nested savepoints, we repeat the transaction control statements
    on an empty database. `execute` is the original method of `sqlite.Cursor`.
    """
    try:
        sqlite.complete_statement(script)
    except ValueError:  # `sqlite3` refuses the whole script, for example for a null character
        return [script]
    parts = [""]
    with closing(sqlite.Connection(":memory:", isolation_level=None)) as empty_database:
        for statement in _script_statements(script, sqlite):
            code = _inline_parameters(statement, ())
            if code and parts[-1] and not empty_database.in_transaction:
                parts.append("")
            parts[-1] += statement
            if re.match(_CONTROLS_TRANSACTION, code):
                with suppress(sqlite.Error):  # the real connection reports that
                    execute(empty_database.cursor(), statement)
    return parts


def _script_statements(script: str, sqlite: Any) -> Iterator[str]:
    """Split a script after each semicolon that is outside strings, comments and trigger bodies."""
    start = 0
    for semicolon in re.finditer(";", script):
        statement = script[start : semicolon.end()]
        if sqlite.complete_statement(statement):
            yield statement
            start = semicolon.end()
    yield script[start:]


def _inline_parameters(sql: str, values: Any) -> str:
    """Return a statement on one line, without comments, and with its parameters as literals."""
    named_positions: dict[object, int] = {}
    highest_position = 0

    def expand(match: re.Match[str]) -> str:
        nonlocal highest_position
        if not (name := match[1]):
            is_quoted = match[0][0] in "'\""
            return match[0] if is_quoted else " "
        # SQLite gives a bare `?` or a new name the position after the highest so far.
        if name == "?":
            position = highest_position + 1
        elif name[0] == "?":
            position = int(name[1:])
        else:
            position = named_positions.setdefault(name, highest_position + 1)
        highest_position = max(highest_position, position)
        try:
            return _format_literal(values[name[1:] if isinstance(values, dict) else position - 1])
        except (LookupError, TypeError, ValueError):  # `sqlite3` reports that
            return name

    return " ".join(re.sub(_PARAMETER, expand, sql).split())


def _format_literal(value: object) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, int | float):
        return str(value + 0)  # Adding 0 turns a bool or an enum into a plain number.
    if isinstance(value, bytes | bytearray | memoryview):
        return f"x{_format_literal(value[:_MAX_LITERAL_CHARS].hex())}"
    is_plain = isinstance(value, str) or type(value).__module__ in ("datetime", "decimal", "uuid")
    # The program's own `__str__` methods could have side effects.
    text = str(value) if is_plain else f"<{type(value).__name__}>"
    if len(text) > _MAX_LITERAL_CHARS:
        text = f"{text[:_MAX_LITERAL_CHARS]}..."
    return "'" + text.replace("'", "''") + "'"
