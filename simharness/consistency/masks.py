"""Learn which values are noise, from two fault-free runs of the same requests.

Ids, times and tokens would make every comparison fail. Masking them by type or by name would be a
guess, and could hide a lost update. So apart from new row numbers, a value is *masked* only if it
differs between two such runs. A mask is a path, so one timestamp in a JSON document does not hide
the rest of the document.

A masked value is still compared in part, as its `MaskKind` says. Otherwise a subscription of 30 days
would equal one of 60 days, and a reference to one new row would equal a reference to another.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Context
from email.utils import parsedate_to_datetime
from enum import Enum, auto
from fractions import Fraction
from typing import Any, Final, NamedTuple

from simharness.consistency.states import UNCHANGED, IdsByTable, canonical_text, new_ids, row_changes
from simharness.processes.shared.table_changes import State, TableChanges, TableRow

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
_NUMBER: Final = re.compile(r"[1-9]\d*")
"""Leaves out the zeros in a name such as `ORD-0007`."""
_UNLIKE_A_WORD: Final = re.compile(r"\d|[A-Za-z][A-Z]|[a-z]{16}")
_MIN_TOKEN_NUMBER: Final = 10_000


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


class MaskKind(Enum):
    """Says how a masked value is still compared."""

    TIME = auto()
    """Compared within a tolerance."""
    ID = auto()
    """The id of a row. A run may choose other new ids, but must use each in the same places (`renaming.py`)."""
    TOKEN = auto()
    """Random text. The same rule applies to its words."""
    WEAK_TOKEN = auto()
    """A token that two requests may share by chance, such as a JWT from the same second, or a large number."""
    NOISE = auto()
    """Not compared at all, such as a small number or a word that is drawn from a list."""


class Mask(NamedTuple):
    """Excludes the new values at one path from exact comparison."""

    path: ValuePath
    kind: MaskKind = MaskKind.NOISE
    ids_of: str | None = None
    """For `ID`: the table that assigns the ids, if it is known."""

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


class _VaryingValues(NamedTuple):
    """The values that two runs have at one path, and that differ. Their order is arbitrary."""

    path: ValuePath
    first: Sequence[Any] = ()
    second: Sequence[Any] = ()
    """Both are empty for the order of an array."""


def learn_masks(first: State, second: State) -> Iterator[Noise]:
    """Yield the masks for two fault-free runs of the same requests."""
    first_ids = new_ids(first)
    second_ids = new_ids(second)
    with_generated_ids = [table for table in first_ids if first[table].key[0] in first[table].id_tables]
    for table, changes in first.items():
        declared: dict[ValuePath, Mask] = {
            (table, column): Mask((table, column), MaskKind.ID, owner) for column, owner in changes.id_tables.items()
        }
        # Generated ids are masked even if they do not vary, because those of SQLite never do.
        yield from (mask for mask in declared.values() if mask.ids_of in with_generated_ids)
        for varying in _varying_values(table, changes, second.get(table, UNCHANGED)):
            yield declared.get(varying.path) or _mask_of(varying, first_ids, second_ids)
        yield from _row_samples(table, changes, second.get(table, UNCHANGED))


def _mask_of(varying: _VaryingValues, first_ids: IdsByTable, second_ids: IdsByTable) -> Mask:
    path, first, second = varying
    values = [*first, *second]
    if not values:
        return Mask(path)
    if _are_close_times(first, second):
        return Mask(path, MaskKind.TIME)
    # A varied run shifts each sequence by a different amount, so the values of a reference follow just one table.
    match _tables_with_ids(map(str, first), map(str, second), first_ids, second_ids):
        case [table]:
            return Mask(path, MaskKind.ID, table)
    if all(isinstance(value, str) for value in values) and any(map(_UNLIKE_A_WORD.search, values)):
        return Mask(path, MaskKind.TOKEN)
    if all(isinstance(value, int) and abs(value) >= _MIN_TOKEN_NUMBER for value in values):
        return Mask(path, MaskKind.WEAK_TOKEN)  # it may also be a duration or a process id
    return Mask(path)


def merged_mask(one: Mask, other: Mask) -> Mask:
    """Return what is still compared if two pairs of runs have given these masks for one path."""
    if one == other:
        return one
    is_token = not {one.kind, other.kind} & {MaskKind.TIME, MaskKind.NOISE}
    return Mask(one.path, MaskKind.WEAK_TOKEN if is_token else MaskKind.NOISE)


def learn_unshifted_ids(first: State, second: State, first_ids: IdsByTable, second_ids: IdsByTable) -> Iterator[Mask]:
    """Yield a mask for each value that contains one of `first_ids` in one state, and one of `second_ids` in the other.

    This finds the ids of SQLite in a response, although no run can shift them. A counter may have the
    same values as an id, so the masks do not say which table the numbers belong to.
    """
    for table, changes in first.items():
        for path, *values in _varying_values(table, changes, second.get(table, UNCHANGED)):
            first_numbers, second_numbers = [_NUMBER.findall(canonical_text(each)) for each in values]
            if _tables_with_ids(first_numbers, second_numbers, first_ids, second_ids):
                yield Mask(path, MaskKind.ID)


def _tables_with_ids(
    first: Iterable[str], second: Iterable[str], first_ids: IdsByTable, second_ids: IdsByTable
) -> list[str]:
    """Return each table whose new ids include all the values in which two runs differ."""
    first_counts = Counter(first)
    second_counts = Counter(second)
    only_first = set(first_counts - second_counts)
    only_second = set(second_counts - first_counts)
    if not (only_first and only_second):
        return []
    return [
        table for table, ids in first_ids.items() if only_first <= ids and only_second <= second_ids.get(table, set())
    ]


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


def _varying_values(table: str, first: TableChanges, second: TableChanges) -> Iterator[_VaryingValues]:
    first_rows = [change.written for change in row_changes(first)]
    second_rows = [change.written for change in row_changes(second)]
    if len(first_rows) == len(second_rows):
        yield from _varying_values_of_fields((table,), first_rows, second_rows)


def _varying_values_of_fields(
    path: ValuePath, first: list[TableRow], second: list[TableRow]
) -> Iterator[_VaryingValues]:
    for name in dict.fromkeys(name for fields in first for name in fields):
        first_values = [fields[name] for fields in first if fields.get(name) is not None]
        second_values = [fields[name] for fields in second if fields.get(name) is not None]
        yield from _varying_values_of_values((*path, name), first_values, second_values)


def _varying_values_of_values(path: ValuePath, first: list[Any], second: list[Any]) -> Iterator[_VaryingValues]:
    if len(first) != len(second):
        return  # this is not noise in a value, and no mask would explain it
    if Counter(map(canonical_text, first)) == Counter(map(canonical_text, second)):
        return

    values = [*first, *second]
    if all(isinstance(value, list) for value in values):
        yield _VaryingValues((*path, PathStep.ORDER))  # items with noise may be sorted by it, such as by a random id
        yield from _varying_values_of_values((*path, PathStep.ITEM), _flattened(first), _flattened(second))
    elif not all(isinstance(value, dict) for value in values):
        yield _VaryingValues(path, first, second)
    elif sorted(map(sorted, first)) == sorted(map(sorted, second)):  # the objects have the same keys
        yield from _varying_values_of_fields(path, first, second)
    else:
        yield _VaryingValues((*path, PathStep.KEYS), _flattened(first), _flattened(second))
        first_items = [list(value.values()) for value in first]
        second_items = [list(value.values()) for value in second]
        yield from _varying_values_of_values(path, first_items, second_items)


def _flattened(lists: list[Iterable[Any]]) -> list[Any]:
    return [item for items in lists for item in items]


def _are_close_times(first: Sequence[Any], second: Sequence[Any]) -> bool:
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


def increases(state: State, path: ValuePath) -> list[Fraction]:
    """Return by how much a number has changed in each row. Empty for other values, ids and tables with inserts."""
    table, *steps = path
    changes = state.get(str(table), UNCHANGED)
    if steps[0] in changes.id_tables:
        return []

    def number_in(row: TableRow) -> Fraction:
        value: Any = row
        for step in steps:
            value = value[step]
        return _as_number(value)

    with suppress(KeyError, TypeError, ValueError, ArithmeticError):
        return [number_in(change.new) - number_in(change.old) for change in row_changes(changes)]
    return []


def adds_up(once: State, twice: State, path: ValuePath) -> bool:
    """Tell whether a second request moves a number as far as the first, apart from rounding.

    Gains and losses count separately, because a transfer does not change the sum.
    """

    def gain_and_loss(state: State) -> tuple[Fraction, Fraction]:
        amounts = increases(state, path)
        gain = sum((amount for amount in amounts if amount > 0), Fraction())
        return gain, gain - sum(amounts)

    gain, loss = gain_and_loss(once)
    total_gain, total_loss = gain_and_loss(twice)
    deviation = abs(total_gain - 2 * gain) + abs(total_loss - 2 * loss)
    return deviation < (gain + loss) * _ROUNDING_TOLERANCE
