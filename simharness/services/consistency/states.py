"""Compares states, apart from the values that differ between any two runs.

Ids, times and tokens would make every comparison fail. Masking them by type or by name would be a guess, and could hide a lost
update. So masks are learned: apart from new row numbers, a value is masked only if it differs between fault-free runs of the
same requests. A mask is a path, so one timestamp in a JSON document does not hide the rest of it.

A mask hides only what a request has written. NULL stays apart from a value, and so does a value that is left as it was.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import Context
from enum import Enum
from fnmatch import fnmatchcase
from fractions import Fraction
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.shared.table_changes import State, TableChanges, TableRow
from simharness.simulator.process_formats.consistency import RowDifference

_MASKED: Final = "\0masked"
_UNCHANGED: Final = TableChanges()
_MAX_VALUE: Final = 400


class _Step(Enum):
    """A step of a path that is not the name of a field."""

    KEYS = "(keys)"
    """The keys of an object, as in a mapping by id."""
    ORDER = "(order)"
    """The order of an array."""
    ITEM = "*"
    """Any item of an array, or any value of an object whose keys are masked."""


Mask = tuple[str | _Step, ...]
"""A table, a column, and the path within its value."""


def mask_name(mask: Mask) -> tuple[str, str]:
    """Return the table of a mask, and the rest for people, such as `details.created`."""
    return str(mask[0]), ".".join(step.value if isinstance(step, _Step) else step for step in mask[1:])


def _text(value: object) -> str:
    return json.dumps(value, sort_keys=True, ensure_ascii=False)


def _decoded(value: object) -> object:
    """Return the document in a text column. SQLite and MariaDB have no other type for JSON."""
    try:
        return json.loads(value) if isinstance(value, str) and value.startswith(("{", "[")) else value
    except ValueError:
        return value


def without_ignored(state: State, ignore: Sequence[str]) -> State:
    """Return a state without the tables and columns that match a pattern, and with its JSON decoded."""

    def is_kept(name: str) -> bool:
        return not any(fnmatchcase(name, pattern) for pattern in ignore)

    def count(table: str, rows: Iterable[TableRow]) -> Counter[str]:
        kept = ({name: _decoded(value) for name, value in row.items() if is_kept(f"{table}.{name}")} for row in rows)
        return Counter(map(json.dumps, kept))

    left: State = {}
    for table in filter(is_kept, state):
        old = count(table, state[table].removed)
        new = count(table, state[table].added)
        if old != new:
            removed, added = [list(map(json.loads, rows.elements())) for rows in (old - new, new - old)]
            left[table] = replace(state[table], removed=removed, added=added)
    return left


def matching_patterns(state: State, ignore: Sequence[str]) -> list[str]:
    """Return the patterns that match a changed table, or one of its columns."""
    columns = [f"{table}.{name}" for table, rows in state.items() for row in rows.added + rows.removed for name in row]
    return [pattern for pattern in ignore if any(fnmatchcase(name, pattern) for name in (*state, *columns))]


def _with_old_rows(changes: TableChanges) -> Iterator[tuple[TableRow, TableRow]]:
    """Yield each added row with the row that it has replaced, which is empty for an insert."""
    old = {_text([row.get(column) for column in changes.key]): row for row in changes.removed if changes.key}
    for row in changes.added:
        yield row, old.get(_text([row.get(column) for column in changes.key]), {})


def _written(changes: TableChanges) -> list[TableRow]:
    """Return the new values of each added row."""
    return [
        {column: value for column, value in row.items() if column not in old or old[column] != value}
        for row, old in _with_old_rows(changes)
    ]


def learn_masks(first: State, second: State) -> Iterator[Mask]:
    """Yield the masks for two fault-free runs of the same requests."""
    for table, changes in first.items():
        for column, owner in changes.row_numbers.items():
            if any(not old for _, old in _with_old_rows(first.get(owner, _UNCHANGED))):
                yield table, column
        rows = _written(changes), _written(second.get(table, _UNCHANGED))
        if len(rows[0]) == len(rows[1]):
            yield from _masks_of_fields((table,), *rows)


def increase(state: State, mask: Mask) -> Fraction:
    """Return by how much updates have raised the sum of a number; 0 for other values, row numbers and tables with inserts."""
    changes = state.get(str(mask[0]), _UNCHANGED)

    def number(value: Any) -> Fraction:
        for step in mask[1:]:
            value = value[step]
        # A token such as `1e99999999` would take `Fraction` minutes. This context refuses it.
        return Fraction(Context(Emin=-400, Emax=400).create_decimal(value))

    with suppress(KeyError, TypeError, ValueError, ArithmeticError):
        if mask[1] not in changes.row_numbers:
            return sum((number(row) - number(old) for row, old in _with_old_rows(changes)), Fraction())
    return Fraction()


def adds_up(once: State, twice: State, mask: Mask) -> bool:
    """Tell whether a second request moves a number as far as the first, apart from rounding."""
    step = increase(once, mask)
    return abs(increase(twice, mask) - 2 * step) * 10**6 < abs(step)


def _masks_of_fields(path: Mask, first: list[TableRow], second: list[TableRow]) -> Iterator[Mask]:
    for name in dict.fromkeys(name for fields in first for name in fields):
        values = [[fields[name] for fields in side if fields.get(name) is not None] for side in (first, second)]
        yield from _masks_of_values((*path, name), *values)


def _masks_of_values(path: Mask, first: list[Any], second: list[Any]) -> Iterator[Mask]:
    # Another number of values is not noise in a value, and no mask would explain it.
    if len(first) != len(second) or Counter(map(_text, first)) == Counter(map(_text, second)):
        return
    if all(isinstance(value, list) for value in (*first, *second)):
        items = [[item for value in side for item in value] for side in (first, second)]
        # Items with noise may be sorted by it, such as by a random id.
        yield (*path, _Step.ORDER)
        yield from _masks_of_values((*path, _Step.ITEM), *items)
    elif not all(isinstance(value, dict) for value in (*first, *second)):
        yield path
    elif sorted(map(sorted, first)) == sorted(map(sorted, second)):
        yield from _masks_of_fields(path, first, second)
    else:
        yield (*path, _Step.KEYS)
        yield from _masks_of_values(path, *[[list(value.values()) for value in side] for side in (first, second)])


def _masked(value: object, path: Mask, masks: Collection[Mask]) -> object:
    """Return a value in the form that is compared."""
    if value is not None and path in masks:
        return _MASKED
    if isinstance(value, dict) and (*path, _Step.KEYS) not in masks:
        return {name: _masked(item, (*path, name), masks) for name, item in value.items()}
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        compared = [_masked(item, (*path, _Step.ITEM), masks) for item in items]
        return sorted(compared, key=_text) if isinstance(value, dict) or (*path, _Step.ORDER) in masks else compared
    return value


def unstable_tables(first: State, second: State, masks: Collection[Mask]) -> list[str]:
    """Return the tables in which two fault-free runs differ beyond the masks. Their earlier rows may have other ids."""

    def effect(table: str, state: State) -> object:
        changes = state.get(table, _UNCHANGED)
        return len(changes.removed), Counter(_text(_masked(row, (table,), masks)) for row in _written(changes))

    return [table for table in first | second if effect(table, first) != effect(table, second)]


class _Row(NamedTuple):
    compared: TableRow
    raw: TableRow


def differences(actual: State, expected: State, masks: Collection[Mask]) -> list[RowDifference]:
    """Return the rows in which two states differ. Both must have begun with the same contents."""
    found: list[RowDifference] = []
    for table, changes in sorted((actual | expected).items()):
        own = actual.get(table, _UNCHANGED)
        other = expected.get(table, _UNCHANGED)
        here = _rows(table, own, other, masks)
        there = _rows(table, other, own, masks)
        surplus = _without(here, there)
        missing = _without(there, here)
        for row in surplus:
            alike = [peer for peer in missing if not any(name in changes.key for name in _columns(row, peer))]
            nearest = min(alike, key=lambda peer: len(_columns(row, peer)), default=None)  # called at once
            missing = [peer for peer in missing if peer is not nearest]
            found.append(_difference(table, changes.key, row, nearest))
        found += [_difference(table, changes.key, None, row) for row in missing]
    return found


def _rows(table: str, own: TableChanges, other: TableChanges, masks: Collection[Mask]) -> list[_Row]:
    """Return the rows that one state has added, and the earlier rows that the other has removed."""

    def compared(row: TableRow, old: TableRow) -> TableRow:
        kept = [column for column, value in row.items() if column in old and old[column] == value]
        return {name: _masked(value, (table, name), () if name in kept else masks) for name, value in row.items()}

    return [
        _Row(compared(row, old), row) for row, old in (*_with_old_rows(own), *((row, row) for row in other.removed))
    ]


def _without(rows: Iterable[_Row], others: Iterable[_Row]) -> list[_Row]:
    counts = Counter(_text(row.compared) for row in others)
    left = []
    for row in rows:
        counts[text := _text(row.compared)] -= 1
        left += [row] if counts[text] < 0 else []
    return left


def _columns(first: _Row, second: _Row) -> list[str]:
    ours = first.compared
    theirs = second.compared
    return [
        name
        for name in ours | theirs
        if name not in ours or name not in theirs or _text(ours[name]) != _text(theirs[name])
    ]


def _differing_part(raw: object, ours: object, theirs: object) -> object:
    """Return a document without the fields whose compared forms are equal. A report has room for only a few fields."""
    if not (isinstance(raw, dict) and isinstance(ours, dict) and isinstance(theirs, dict)):
        return raw
    differing = [name for name in raw if name not in theirs or _text(ours[name]) != _text(theirs[name])]
    return {name: _differing_part(raw[name], ours[name], theirs.get(name)) for name in differing}


def _difference(table: str, key: Sequence[str], actual: _Row | None, expected: _Row | None) -> RowDifference:
    def shown(row: _Row, columns: Iterable[str], other: _Row | None = None) -> dict[str, str]:
        theirs = other.compared if other else {}
        parts = {name: _differing_part(row.raw.get(name), row.compared.get(name), theirs.get(name)) for name in columns}
        return {name: "NULL" if part is None else _text(part)[:_MAX_VALUE] for name, part in parts.items()}

    either = actual or expected
    assert either is not None
    columns = [name for name, value in either.compared.items() if value != _MASKED and name not in key]
    if actual and expected:
        columns = _columns(actual, expected)
    return RowDifference(
        table=table,
        key=shown(either, key),
        actual=shown(actual, columns, expected) if actual else None,
        expected=shown(expected, columns, actual) if expected else None,
    )
