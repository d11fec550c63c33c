"""Virtual time and random numbers in SQL, and waiting for the locks of SQLite in virtual time.

Each connection gets replacements for the functions that ask the system. For a lock, SQLite itself would sleep in C, and the thread
with the lock would never run. So its sleep returns at once, and we repeat the statement later. We cannot wait inside that sleep,
because SQLite holds the mutex of the connection there. A statement that fails without a sleep is not repeated: SQLite refuses
at once where a wait could deadlock, as when a reader wants to write.
"""

import ctypes
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from importlib.machinery import ModuleSpec
from time import gmtime, strftime
from types import ModuleType
from typing import Any, Final

from simharness.processes.guest.type_entries import replace_in_type
from simharness.processes.program.guest.blocking import block, now_ns

_MILLISECOND: Final = 1_000_000
_RETRY_NS: Final = 10 * _MILLISECOND
_TIMES: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff")
_CURRENT: Final = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
_SHORT_TIMEOUT_MS: Final = 1
"""The timeout that SQLite sees. It then sleeps once for a lock that it would wait for."""
_SLEEP: Final = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int)


class _Vfs(ctypes.Structure):
    """The start of `sqlite3_vfs`, the public table of functions by which SQLite calls the system."""

    _fields_ = (
        ("version_and_sizes", ctypes.c_int * 3),
        ("next", ctypes.c_void_p),
        ("name_data_and_other_functions", ctypes.c_void_p * 11),
        ("sleep", _SLEEP),
    )


def _first_vfs(module: Any) -> int | None:
    """Return the address of the default `sqlite3_vfs`, which begins the list of all."""
    find = getattr(ctypes.PyDLL(getattr(module, "__file__", None)), "sqlite3_vfs_find", None)
    if find is not None:
        find.restype = ctypes.c_void_p
        return int(find(None))
    # A static build hides the symbol. The first field of a connection is its handle, and the first field of that is the table.
    with closing(module.Connection(":memory:")) as connection:
        return ctypes.POINTER(ctypes.c_void_p).from_address(id(connection) + object.__basicsize__).contents.value


class SqliteLocks:
    """Repeats statements and commits that find the database locked, until the timeout of their connection.

    Args:
        module: The module `_sqlite3`. The methods of its types are replaced.
    """

    def __init__(self, module: Any) -> None:
        self._module, self._connect = module, module.connect
        self._timeouts_ns: dict[int, int] = {}  # by address, because connections have no weak references
        self._sleeps, self._sleep = 0, _SLEEP(self._count_sleep)
        address = _first_vfs(module)
        while address:
            vfs = _Vfs.from_address(address)
            vfs.sleep, address = self._sleep, vfs.next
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
        self._timeouts_ns.pop(id(connection), None)
        self._take_timeout_ns(connection)
        return connection

    def _take_timeout_ns(self, connection: Any) -> int:
        """Return the timeout that the program has set last, in `connect` or by a pragma. Leave SQLite a short one."""
        with closing(self._module.Cursor(connection)) as cursor:
            if (timeout_ms := cursor.execute("pragma busy_timeout").fetchone()[0]) > _SHORT_TIMEOUT_MS:
                self._timeouts_ns[id(connection)] = timeout_ms * _MILLISECOND
                cursor.execute(f"pragma busy_timeout = {_SHORT_TIMEOUT_MS}")
        return self._timeouts_ns.get(id(connection), _SHORT_TIMEOUT_MS * _MILLISECOND)

    def _count_sleep(self, _vfs: int, microseconds: int) -> int:
        self._sleeps += 1
        return microseconds

    def _retry(self, connection: Any, call: Callable[[], Any]) -> Any:
        began_ns = now_ns()
        while True:
            sleeps = self._sleeps
            try:
                return call()
            except self._module.OperationalError as error:
                if getattr(error, "sqlite_errorname", "") != "SQLITE_BUSY" or self._sleeps == sleeps:
                    raise
                if now_ns() >= (deadline_ns := began_ns + self._take_timeout_ns(connection)):
                    raise
            block(lambda: False, min(deadline_ns, now_ns() + _RETRY_NS))


class SqlFunctions:
    """The functions for new connections.

    Args:
        time: Returns wall time in seconds.
        urandom: Returns random bytes.
        connect: The original `sqlite3.connect`. A separate connection computes the time functions.
    """

    def __init__(self, time: Callable[[], float], urandom: Callable[[int], bytes], connect: Callable[..., Any]) -> None:
        self._time, self._urandom, self._connect = time, urandom, connect
        self._calculator: Any = None
        self._known: list[str] = []
        """The names of `_TIMES` that this version of SQLite has."""

    def connect(self, *arguments: Any, **named: Any) -> Any:
        """Replace `sqlite3.connect`."""
        connection = self._connect(*arguments, **named)
        if self._calculator is None:
            self._calculator = self._connect(":memory:", check_same_thread=False)
            functions = self._calculator.execute("select name from pragma_function_list").fetchall()
            self._known = [name for name in _TIMES if (name,) in functions]
        for name in self._known:
            connection.create_function(name, -1, self._time_function(name), deterministic=True)
        for name, function in _CURRENT.items():
            connection.create_function(name, 0, self._time_function(function), deterministic=True)
        connection.create_function("random", 0, lambda: int.from_bytes(self._urandom(8), "little", signed=True))
        connection.create_function("randomblob", 1, lambda size: self._urandom(max(size, 1)))
        return connection

    def _time_function(self, name: str) -> Callable[..., Any]:
        """Return the SQL function `name`, in which `now` is the virtual time."""
        first = 1 if name == "strftime" else 0

        def calculate(*arguments: Any) -> Any:
            values = list(arguments)
            if len(values) == first:
                values.append("now")
            for index in range(first, len(values)):
                if str(values[index]).lower() == "now":
                    seconds, milliseconds = divmod(int(self._time() * 1000), 1000)
                    values[index] = f"{strftime('%Y-%m-%d %H:%M:%S', gmtime(seconds))}.{milliseconds:03}"
            call = f"select {name}({', '.join('?' * len(values))})"
            return self._calculator.execute(call, values).fetchone()[0]

        return calculate


class SqliteFinder:
    """Replaces `_sqlite3.connect` just before `sqlite3` copies it."""

    def __init__(self, time: Callable[[], float], urandom: Callable[[int], bytes]) -> None:
        self._time, self._urandom = time, urandom

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Leave all modules to the next finder."""
        del path, target
        if name == "sqlite3.dbapi2":
            import _sqlite3  # noqa: PLC0415  # few programs use it

            _sqlite3.connect = SqlFunctions(self._time, self._urandom, SqliteLocks(_sqlite3).connect).connect
        return None


def install(time: Callable[[], float], urandom: Callable[[int], bytes]) -> None:
    """Replace the functions when `sqlite3` is imported."""
    sys.meta_path.insert(0, SqliteFinder(time, urandom))
