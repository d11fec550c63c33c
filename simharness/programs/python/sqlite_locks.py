"""Waits for the locks of SQLite in virtual time. SQLite itself would sleep in C, and the thread with the lock would never run."""

from collections.abc import Callable, Iterable
from typing import Any, Final

from simharness.programs.python.blocking import block, now_ns
from simharness.programs.python.type_entries import replace_in_type

_MILLISECOND: Final = 1_000_000
_RETRY_NS: Final = 10 * _MILLISECOND


class SqliteLocks:
    """Repeats statements and commits that find the database locked, until the timeout of their connection.

    Args:
        module: The module `_sqlite3`. The methods of its types are replaced.
    """

    def __init__(self, module: Any) -> None:
        self._module, self._connect = module, module.connect
        self._timeouts_ns: dict[int, int] = {}  # by address, because connections have no weak references
        execute, many = module.Cursor.execute, module.Cursor.executemany
        commit, leave = module.Connection.commit, module.Connection.__exit__

        def execute_one(cursor: Any, *arguments: Any) -> Any:
            return self._retry(cursor.connection, lambda: execute(cursor, *arguments))

        def execute_many(cursor: Any, sql: str, rows: Iterable[Any]) -> Any:
            kept = list(rows)  # a lock refuses the first row, because no other thread runs between two rows
            return self._retry(cursor.connection, lambda: many(cursor, sql, kept))

        def commit_when_free(connection: Any) -> None:
            self._retry(connection, lambda: commit(connection))

        def end_block(connection: Any, *error: Any) -> Any:
            if error[0] is None:
                try:
                    commit_when_free(connection)
                except module.Error as failed:
                    leave(connection, type(failed), failed, None)  # rolls back
                    raise
            return leave(connection, *error)

        replace_in_type(module.Cursor, {"execute": execute_one, "executemany": execute_many})
        of_connections = {
            "execute": lambda connection, *arguments: execute_one(module.Connection.cursor(connection), *arguments),
            "executemany": lambda connection, *arguments: execute_many(
                module.Connection.cursor(connection), *arguments
            ),
            "commit": commit_when_free,
            "__exit__": end_block,
        }
        replace_in_type(module.Connection, of_connections)

    def connect(self, *arguments: Any, **named: Any) -> Any:
        """Open a connection, and take over its timeout."""
        connection = self._connect(*arguments, **named)
        cursor = self._module.Cursor(connection)
        self._timeouts_ns[id(connection)] = cursor.execute("pragma busy_timeout").fetchone()[0] * _MILLISECOND
        cursor.execute("pragma busy_timeout = 0").close()
        return connection

    def _retry(self, connection: Any, call: Callable[[], Any]) -> Any:
        deadline_ns = now_ns() + self._timeouts_ns.get(id(connection), 0)
        while True:
            try:
                return call()
            except self._module.OperationalError as error:
                if getattr(error, "sqlite_errorname", "") != "SQLITE_BUSY" or now_ns() >= deadline_ns:
                    raise
            block(lambda: False, min(deadline_ns, now_ns() + _RETRY_NS))
