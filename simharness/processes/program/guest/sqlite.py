"""Make SQLite use a program's virtual time and seeded random numbers.

SQLite is C code, so patching Python's modules does not affect it. When `sqlite3` is imported, we
install two adaptations:

- `SqlFunctions` overrides SQL functions such as `datetime('now')` and `random()`.
- `SqliteLocks` waits for locks in virtual time. SQLite would sleep in C, so the thread that holds the
  lock would never run. Nor can we switch threads during that sleep, because SQLite holds the
  connection's mutex. So we make the sleep return at once, let the statement fail, and retry it later.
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

_NS_PER_MS: Final = 1_000_000
_RETRY_NS: Final = 10 * _NS_PER_MS
_TIME_FUNCTIONS: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff")
"""The SQL functions that accept the argument 'now'."""
_CURRENT_TIME_KEYWORDS: Final = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
_SHORT_TIMEOUT_MS: Final = 1
"""The busy timeout that SQLite sees: just enough to make it sleep once before it gives up."""
_SLEEP_CALLBACK: Final = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int)


class _Vfs(ctypes.Structure):
    """The start of `sqlite3_vfs`, the public table of functions by which SQLite calls the system."""

    _fields_ = (
        ("version_and_sizes", ctypes.c_int * 3),
        ("next", ctypes.c_void_p),
        ("name_data_and_other_functions", ctypes.c_void_p * 11),
        ("sleep", _SLEEP_CALLBACK),
    )


def _first_vfs(module: Any) -> int | None:
    """Return the address of the default `sqlite3_vfs`, which is the head of a linked list."""
    find = getattr(ctypes.PyDLL(getattr(module, "__file__", None)), "sqlite3_vfs_find", None)
    if find is not None:
        find.restype = ctypes.c_void_p
        return int(find(None))
    # A static build hides the symbol. But a Connection object starts with its `sqlite3*` handle, and
    # that struct starts with a pointer to its VFS.
    with closing(module.Connection(":memory:")) as connection:
        handle = ctypes.POINTER(ctypes.c_void_p).from_address(id(connection) + object.__basicsize__)
        return handle.contents.value


class SqliteLocks:
    """Retries `execute`, `executemany` and commits on a locked database until the connection's timeout expires.

    Args:
        module: The module `_sqlite3`. The methods of its types are replaced.
    """

    def __init__(self, module: Any) -> None:
        self._module = module
        self._connect = module.connect
        self._timeouts_ns: dict[int, int] = {}
        """The timeouts that the program asked for, by `id`, as connections do not support weak references."""
        self._sleep_count = 0
        self._sleep_callback = _SLEEP_CALLBACK(self._count_sleep)
        """Must stay referenced for as long as SQLite may call it."""
        address = _first_vfs(module)
        while address:
            vfs = _Vfs.from_address(address)
            vfs.sleep = self._sleep_callback
            address = vfs.next
        self._replace_methods(module)

    def _replace_methods(self, module: Any) -> None:
        execute = module.Cursor.execute
        real_executemany = module.Cursor.executemany
        commit = module.Connection.commit
        real_exit = module.Connection.__exit__

        def execute_one(cursor: Any, *arguments: Any) -> Any:
            return self._retry(cursor.connection, lambda: execute(cursor, *arguments))

        def execute_many(cursor: Any, sql: str, rows: Iterable[Any]) -> Any:
            # A retry needs the rows again. It cannot insert duplicates: no other thread runs between
            # two rows, so only the first row can find the database locked.
            row_list = list(rows)
            return self._retry(cursor.connection, lambda: real_executemany(cursor, sql, row_list))

        def commit_when_free(connection: Any) -> None:
            self._retry(connection, lambda: commit(connection))

        def exit_transaction(connection: Any, error_type: Any, error: Any, traceback: Any) -> Any:
            if error_type is None:
                # The original `__exit__` would commit without retrying.
                try:
                    commit_when_free(connection)
                except module.Error as commit_error:
                    real_exit(connection, type(commit_error), commit_error, None)  # rolls back
                    raise
            return real_exit(connection, error_type, error, traceback)

        replace_in_type(module.Cursor, {"execute": execute_one, "executemany": execute_many})
        connection_methods = {
            "execute": lambda connection, *arguments: execute_one(module.Connection.cursor(connection), *arguments),
            "executemany": lambda connection, *arguments: execute_many(
                module.Connection.cursor(connection), *arguments
            ),
            "commit": commit_when_free,
            "__exit__": exit_transaction,
        }
        replace_in_type(module.Connection, connection_methods)

    def connect(self, *arguments: Any, **named: Any) -> Any:
        """Open a connection, and take over its timeout."""
        connection = self._connect(*arguments, **named)
        self._timeouts_ns.pop(id(connection), None)  # an earlier connection may have had this address
        self._take_timeout_ns(connection)
        return connection

    def _take_timeout_ns(self, connection: Any) -> int:
        """Return the program's latest timeout, from `connect` or a pragma, and shorten SQLite's own."""
        with closing(self._module.Cursor(connection)) as cursor:
            timeout_ms = cursor.execute("pragma busy_timeout").fetchone()[0]
            if timeout_ms > _SHORT_TIMEOUT_MS:
                self._timeouts_ns[id(connection)] = timeout_ms * _NS_PER_MS
                cursor.execute(f"pragma busy_timeout = {_SHORT_TIMEOUT_MS}")
        return self._timeouts_ns.get(id(connection), _SHORT_TIMEOUT_MS * _NS_PER_MS)

    def _count_sleep(self, _vfs: int, microseconds: int) -> int:
        self._sleep_count += 1
        return microseconds

    def _retry(self, connection: Any, call: Callable[[], Any]) -> Any:
        began_ns = now_ns()
        while True:
            sleeps_before = self._sleep_count
            try:
                return call()
            except self._module.OperationalError as error:
                is_busy = getattr(error, "sqlite_errorname", "") == "SQLITE_BUSY"
                # SQLite fails without sleeping if waiting could deadlock, as when a reader wants to
                # write. The program must see that error.
                wanted_to_wait = self._sleep_count != sleeps_before
                if not (is_busy and wanted_to_wait):
                    raise
                deadline_ns = began_ns + self._take_timeout_ns(connection)
                if now_ns() >= deadline_ns:
                    raise
            block(lambda: False, min(deadline_ns, now_ns() + _RETRY_NS))


class SqlFunctions:
    """Overrides the SQL functions for time and randomness on each new connection.

    Args:
        time: Returns wall time in seconds.
        urandom: Returns random bytes.
        connect: Opens a connection that still has the built-in SQL functions.
    """

    def __init__(self, time: Callable[[], float], urandom: Callable[[int], bytes], connect: Callable[..., Any]) -> None:
        self._time = time
        self._urandom = urandom
        self._connect = connect
        self._calculator: Any = None
        """A lazily opened connection that evaluates the built-in functions once 'now' is substituted."""
        self._available_functions: list[str] = []
        """The names of `_TIME_FUNCTIONS` that this version of SQLite has."""

    def connect(self, *arguments: Any, **named: Any) -> Any:
        """Replace `sqlite3.connect`."""
        connection = self._connect(*arguments, **named)
        if self._calculator is None:
            self._calculator = self._connect(":memory:", check_same_thread=False)
            functions = self._calculator.execute("select name from pragma_function_list").fetchall()
            self._available_functions = [name for name in _TIME_FUNCTIONS if (name,) in functions]
        for name in self._available_functions:
            connection.create_function(name, -1, self._time_function(name), deterministic=True)
        for name, function in _CURRENT_TIME_KEYWORDS.items():
            connection.create_function(name, 0, self._time_function(function), deterministic=True)
        connection.create_function("random", 0, lambda: int.from_bytes(self._urandom(8), "little", signed=True))
        connection.create_function("randomblob", 1, lambda size: self._urandom(max(size, 1)))
        return connection

    def _time_function(self, name: str) -> Callable[..., Any]:
        """Return the SQL function `name`, in which `now` is the virtual time."""
        first_time_index = 1 if name == "strftime" else 0  # `strftime` starts with a format

        def calculate(*arguments: Any) -> Any:
            values = list(arguments)
            if len(values) == first_time_index:  # an omitted time means 'now'
                values.append("now")
            for index in range(first_time_index, len(values)):
                if str(values[index]).lower() == "now":
                    seconds, milliseconds = divmod(int(self._time() * 1000), 1000)
                    values[index] = f"{strftime('%Y-%m-%d %H:%M:%S', gmtime(seconds))}.{milliseconds:03}"
            call = f"select {name}({', '.join('?' * len(values))})"
            return self._calculator.execute(call, values).fetchone()[0]

        return calculate


class SqliteFinder:
    """An import hook that replaces `_sqlite3.connect` just before `sqlite3` copies it."""

    def __init__(self, time: Callable[[], float], urandom: Callable[[int], bytes]) -> None:
        self._time = time
        self._urandom = urandom

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Apply the patch when it is first needed. The actual import is left to the next finder."""
        del path, target
        if name == "sqlite3.dbapi2":
            import _sqlite3  # noqa: PLC0415  # few programs use it

            _sqlite3.connect = SqlFunctions(self._time, self._urandom, SqliteLocks(_sqlite3).connect).connect
        return None


def install(time: Callable[[], float], urandom: Callable[[int], bytes]) -> None:
    """Replace the functions when `sqlite3` is imported."""
    sys.meta_path.insert(0, SqliteFinder(time, urandom))
