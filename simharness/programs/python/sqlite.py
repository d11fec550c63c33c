"""Virtual time and random numbers in SQL. Each connection to SQLite gets replacements for the functions that ask the system."""

import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from time import gmtime, strftime
from types import ModuleType
from typing import Any, Final

from simharness.programs.python.sqlite_locks import SqliteLocks

_TIMES: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff")
_CURRENT: Final = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}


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
            given = list(arguments)
            if len(given) == first:
                given.append("now")
            for place in range(first, len(given)):
                if str(given[place]).lower() == "now":
                    seconds, milliseconds = divmod(int(self._time() * 1000), 1000)
                    given[place] = f"{strftime('%Y-%m-%d %H:%M:%S', gmtime(seconds))}.{milliseconds:03}"
            call = f"select {name}({', '.join('?' * len(given))})"
            return self._calculator.execute(call, given).fetchone()[0]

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
