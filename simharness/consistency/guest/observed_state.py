"""Reads the result of `observe` as tables, so that it is compared like a database."""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

import msgspec

from simharness.processes.shared.table_changes import OBSERVED, State, TableChanges, TableRow

_ID: Final = re.compile(r"[\w-]*\d[\w-]*")


class ObservedState:
    """A list has a row for each item. The keys of a dictionary get separate tables, so that one timestamp does not mask all values.

    Keys that differ only in an id share a table, such as `observe:session:*`.
    """

    def __init__(self, observe: Callable[[], object]) -> None:
        self._observe = observe
        self._with_lists: dict[str, None] = {}
        """The tables in which one key may have several rows."""
        self._earlier = self._tables()
        self.tables: Collection[str] = list(self._earlier)

    def _tables(self) -> defaultdict[str, Counter[bytes]]:
        result = _plain(self._observe())
        tables = defaultdict[str, Counter[bytes]](Counter)
        for key, value in result.items() if isinstance(result, dict) else [(None, result)]:
            table = OBSERVED if key is None else f"{OBSERVED}:{_ID.sub('*', key)}"
            if key is None or isinstance(value, list):
                self._with_lists[table] = None
            for item in value if isinstance(value, list) else [value]:
                row = item if isinstance(item, dict) else {"value": item}
                tables[table][msgspec.json.encode(row if key is None else {"(key)": key, **row}, order="sorted")] += 1
        return tables

    def changes(self) -> State:
        """Call the function again, and return what has changed."""

        def rows(counts: Counter[bytes]) -> list[TableRow]:
            return [msgspec.json.decode(row) for row in counts.elements()]

        old = self._earlier
        new = self._tables()
        return {
            table: TableChanges(
                removed=rows(old[table] - new[table]),
                added=rows(new[table] - old[table]),
                key=[] if table in self._with_lists else ["(key)"],
            )
            for table in old | new
        }

    def shift_sequences(self) -> None:
        """Do nothing."""


def _plain(value: object) -> Any:
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, Mapping):
        return {str(_plain(key)): _plain(item) for key, item in value.items()}
    if isinstance(value, set | frozenset):
        return sorted(map(_plain, value), key=repr)
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    try:
        return msgspec.to_builtins(value)
    except TypeError:
        raise TypeError(
            f"`observe` must return plain data, such as `response.json()`, not {type(value).__name__}"
        ) from None
