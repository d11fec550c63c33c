"""Learn which values are noise, from two fault-free runs of the same requests.

Ids, times and tokens would make every comparison fail. Masking them by type or by name would be a
guess, and could hide a lost update. So apart from new row numbers, a value is *masked* only if it
differs between two such runs. A mask is a path, so one timestamp in a JSON document does not hide
the rest of the document.

A time that differs only by the delay between the two runs gets a weaker mask: it is still compared,
within a tolerance. Otherwise a subscription of 30 days would equal one of 60 days.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Context
from email.utils import parsedate_to_datetime
from enum import Enum
from fractions import Fraction
from typing import Any, Final, NamedTuple

from simharness.processes.shared.table_changes import State, TableChanges, TableRow
from simharness.services.consistency.states import UNCHANGED, canonical_text, row_changes

_MAX_TIME_NOISE_SECONDS: Final = 90
"""A varied run is up to a minute late. A time that differs by more is random, such as a backoff with jitter."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_UNIX_SECONDS: Final = range(10**9, 10**10)
"""From 2001 to 2286."""
_UNITS_PER_SECOND: Final = (1, 10**3, 10**6)
"""Nanoseconds are left out, because a Snowflake id has the same size and grows faster."""
_NUMBERS: Final = Context(Emin=-400, Emax=400)
"""Refuses a token such as `1e99999999`, which would take `Fraction` minutes."""
_ROUNDING_TOLERANCE: Final = Fraction(1, 10**6)


class PathStep(Enum):
    """A step of a path that is not the name of a field."""

    KEYS = "(keys)"
    """The keys of an object, as in a mapping by id."""
    ORDER = "(order)"
    """The order of an array."""
    ITEM = "*"
    """Any item of an array, or any value of an object whose keys are masked."""


ValuePath = tuple[str | PathStep, ...]
"""A table, a column, and the steps within its value."""


class Mask(NamedTuple):
    """Excludes the new values at one path from exact comparison."""

    path: ValuePath
    is_time: bool = False
    """Whether the values are still compared as times. If a path has both kinds of mask, they are not."""

    @property
    def name(self) -> tuple[str, str]:
        """The table, and the rest of the path for people, such as `details.created`."""
        table, *steps = [step.value if isinstance(step, PathStep) else step for step in self.path]
        return table, ".".join(steps)


class RowSample(NamedTuple):
    """Whether two runs have written the same value to one column of one existing row.

    In a table of settings, one row may hold a time and the next a balance. So the masks of a column
    do not apply to a row whose samples are all stable.
    """

    path: ValuePath
    """A table and a column."""
    key: str
    is_stable: bool


Noise = Mask | RowSample
"""One fact that fault-free runs have shown."""


def learn_masks(first: State, second: State) -> Iterator[Noise]:
    """Yield the masks for two fault-free runs of the same requests."""
    for table, changes in first.items():
        # SQLite's row numbers cannot be varied between runs, so they are masked by rule.
        for column, owner in changes.row_numbers.items():
            has_insert = any(not change.old for change in row_changes(first.get(owner, UNCHANGED)))
            if has_insert:
                yield Mask((table, column))
        first_rows = _written_rows(changes)
        second_rows = _written_rows(second.get(table, UNCHANGED))
        if len(first_rows) == len(second_rows):
            yield from _masks_of_fields((table,), first_rows, second_rows)
        yield from _row_samples(table, changes, second.get(table, UNCHANGED))


def _row_samples(table: str, first: TableChanges, second: TableChanges) -> Iterator[RowSample]:
    second_updates = {change.key: change.written for change in row_changes(second) if change.old}
    for change in row_changes(first):
        if not change.old:
            continue  # the key of a new row may belong to another row in a race
        also_written = second_updates.get(change.key, {})
        for column, value in change.written.items():
            if column in also_written:
                is_stable = canonical_text(value) == canonical_text(also_written[column])
                yield RowSample((table, column), change.key, is_stable)


def _written_rows(changes: TableChanges) -> list[TableRow]:
    return [change.written for change in row_changes(changes)]


def _masks_of_fields(path: ValuePath, first: list[TableRow], second: list[TableRow]) -> Iterator[Mask]:
    for name in dict.fromkeys(name for fields in first for name in fields):
        first_values = [fields[name] for fields in first if fields.get(name) is not None]
        second_values = [fields[name] for fields in second if fields.get(name) is not None]
        yield from _masks_of_values((*path, name), first_values, second_values)


def _masks_of_values(path: ValuePath, first: list[Any], second: list[Any]) -> Iterator[Mask]:
    """Yield the masks for the values that two runs have at one path. Their order is arbitrary."""
    if len(first) != len(second):
        return  # this is not noise in a value, and no mask would explain it
    if Counter(map(canonical_text, first)) == Counter(map(canonical_text, second)):
        return

    values = [*first, *second]
    if all(isinstance(value, list) for value in values):
        yield Mask((*path, PathStep.ORDER))  # items with noise may be sorted by it, such as by a random id
        yield from _masks_of_values((*path, PathStep.ITEM), _flattened(first), _flattened(second))
    elif not all(isinstance(value, dict) for value in values):
        yield Mask(path, is_time=_are_close_times(first, second))
    elif sorted(map(sorted, first)) == sorted(map(sorted, second)):  # the objects have the same keys
        yield from _masks_of_fields(path, first, second)
    else:
        yield Mask((*path, PathStep.KEYS))
        first_items = [list(value.values()) for value in first]
        second_items = [list(value.values()) for value in second]
        yield from _masks_of_values(path, first_items, second_items)


def _flattened(lists: list[list[Any]]) -> list[Any]:
    return [item for items in lists for item in items]


def _are_close_times(first: list[Any], second: list[Any]) -> bool:
    first_times = [time for time in map(unix_seconds, first) if time is not None]
    second_times = [time for time in map(unix_seconds, second) if time is not None]
    if len(first_times) < len(first) or len(second_times) < len(second):
        return False
    pairs = zip(sorted(first_times), sorted(second_times), strict=True)
    return all(abs(one - other) <= _MAX_TIME_NOISE_SECONDS for one, other in pairs)


def unix_seconds(value: object) -> int | None:
    """Read a value as a time: ISO 8601, an HTTP date, or a Unix time down to microseconds. Return None if it is none."""
    with suppress(TypeError, ValueError, ArithmeticError):
        number = _as_number(value)
        return next((number // units for units in _UNITS_PER_SECOND if number // units in _UNIX_SECONDS), None)
    if not isinstance(value, str):
        return None
    for parse in (datetime.fromisoformat, parsedate_to_datetime):
        with suppress(ValueError, OverflowError):
            time = parse(value)
            return (time.replace(tzinfo=time.tzinfo or UTC) - _EPOCH) // timedelta(seconds=1)
    return None


def _as_number(value: Any) -> Fraction:
    if not isinstance(value, str | int | float):
        raise TypeError(value)
    return Fraction(_NUMBERS.create_decimal(value))


def increase(state: State, path: ValuePath) -> Fraction:
    """Return by how much updates have raised the sum of a number; 0 for other values, row numbers and tables with inserts."""
    table, *steps = path
    changes = state.get(str(table), UNCHANGED)
    if steps[0] in changes.row_numbers:
        return Fraction()

    def number_in(row: TableRow) -> Fraction:
        value: Any = row
        for step in steps:
            value = value[step]
        return _as_number(value)

    with suppress(KeyError, TypeError, ValueError, ArithmeticError):
        return sum((number_in(change.new) - number_in(change.old) for change in row_changes(changes)), Fraction())
    return Fraction()


def adds_up(once: State, twice: State, path: ValuePath) -> bool:
    """Tell whether a second request moves a number as far as the first, apart from rounding."""
    step = increase(once, path)
    deviation = abs(increase(twice, path) - 2 * step)
    return deviation < abs(step) * _ROUNDING_TOLERANCE
