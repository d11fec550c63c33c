"""Compare two states, apart from their masked values.

A *state* lists the rows that a run has added to and removed from each table; an update does both.
A *mask* marks a value that varies between correct runs, such as an id (`masks.py`). `actual` is the
state of a trial, and `expected` is the state of a serial run.

Each row is first converted to its *compared form*, in which masked values look alike. A mask hides
only what a request has written: NULL stays apart from a value, and so does a value that is left as
it was. The rows that only one state has are then paired up, to say which columns differ.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, Self

from simharness.processes.shared.table_changes import State, TableChanges, TableRow
from simharness.services.consistency.masks import Mask, Noise, PathStep, RowSample, ValuePath, unix_seconds
from simharness.services.consistency.states import UNCHANGED, RowChange, canonical_text, row_changes
from simharness.simulator.process_formats.consistency import RowDifference

_MAX_VALUE_CHARS: Final = 400
_CONTEXT_CHARS: Final = 40
"""A long value is shown from this many characters before its first difference."""
_ABSENT: Final = object()
"""Stands for a field that only the other row has."""


class _Masked(str):
    """The compared form of a masked value. It keeps the real value for reports.

    Rows are compared as JSON, in which this is a placeholder string that depends only on the time group.
    """

    __slots__ = ("value",)
    value: object

    def __new__(cls, value: object, group: int = 0) -> Self:
        masked = super().__new__(cls, f"\0masked {group}")
        masked.value = value
        return masked


class _Masker:
    """Converts rows to their compared form.

    Times are compared by *group*: sorted times at one path belong to the same group while each is
    within the tolerance of the one before. Call `group_times` with all rows first. Without that call,
    all times are in one group.
    """

    def __init__(self, noise: Collection[Noise]) -> None:
        masks = [mask for mask in noise if isinstance(mask, Mask)]
        samples = [sample for sample in noise if isinstance(sample, RowSample)]
        noisy_rows = {(sample.path, sample.key) for sample in samples if not sample.is_stable}
        self._stable_rows = {(sample.path, sample.key) for sample in samples} - noisy_rows
        self._paths = {mask.path for mask in masks}
        self._time_paths = self._paths - {mask.path for mask in masks if not mask.is_time}
        self._seen_times: defaultdict[ValuePath, set[int]] = defaultdict(set)
        self._groups: dict[tuple[ValuePath, int], int] = {}
        """Maps a path and a time to its group, which is identified by the group's earliest time."""

    def group_times(self, table: str, rows: Iterable[RowChange], tolerance_seconds: int) -> None:
        """Group the masked times of a table."""
        self._seen_times.clear()
        for row in rows:
            self.compared_row(table, row)  # only to collect the row's masked times in `_seen_times`
        for path, times in self._seen_times.items():
            group = previous = min(times)
            for time in sorted(times):
                if time - previous > tolerance_seconds:
                    group = time
                self._groups[path, time] = group
                previous = time

    def compared_row(self, table: str, row: RowChange) -> TableRow:
        """Return a row in which the written values are masked."""
        compared = dict(row.new)
        for column, value in row.written.items():
            is_stable = bool(row.old) and ((table, column), row.key) in self._stable_rows
            if not is_stable:
                compared[column] = self._compared((table, column), value)
        return compared

    def _compared(self, path: ValuePath, value: object) -> object:
        if value is not None and path in self._paths:
            return self._masked(path, value)
        item_path = (*path, PathStep.ITEM)
        if isinstance(value, dict) and (*path, PathStep.KEYS) in self._paths:
            return sorted((self._compared(item_path, item) for item in value.values()), key=canonical_text)
        if isinstance(value, dict):
            return {name: self._compared((*path, name), item) for name, item in value.items()}
        if isinstance(value, list):
            items = [self._compared(item_path, item) for item in value]
            return sorted(items, key=canonical_text) if (*path, PathStep.ORDER) in self._paths else items
        return value

    def _masked(self, path: ValuePath, value: object) -> _Masked:
        time = unix_seconds(value) if path in self._time_paths else None
        if time is None:
            return _Masked(value)
        self._seen_times[path].add(time)
        return _Masked(value, self._groups.get((path, time), 0))


def unstable_tables(first: State, second: State, masks: Collection[Noise]) -> list[str]:
    """Return the tables in which two fault-free runs differ beyond the masks. Their earlier rows may have other ids."""
    masker = _Masker(masks)

    def effect(table: str, state: State) -> tuple[int, Counter[str]]:
        changes = state.get(table, UNCHANGED)
        written = [masker.compared_row(table, RowChange(row.written, {})) for row in row_changes(changes)]
        return len(changes.removed), Counter(map(canonical_text, written))

    return [table for table in first | second if effect(table, first) != effect(table, second)]


def differences(
    actual: State, expected: State, masks: Collection[Noise], tolerance_seconds: int = 0
) -> list[RowDifference]:
    """Return the rows in which two states differ. Both must have begun with the same contents.

    Masked times differ if they are more than `tolerance_seconds` apart.
    """
    masker = _Masker(masks)
    found: list[RowDifference] = []
    for table, changes in sorted((actual | expected).items()):
        actual_changes = actual.get(table, UNCHANGED)
        expected_changes = expected.get(table, UNCHANGED)
        actual_rows = _affected_rows(actual_changes, expected_changes)
        expected_rows = _affected_rows(expected_changes, actual_changes)
        masker.group_times(table, [*actual_rows, *expected_rows], tolerance_seconds)
        found += _table_differences(
            table,
            changes.key,
            [masker.compared_row(table, row) for row in actual_rows],
            [masker.compared_row(table, row) for row in expected_rows],
        )
    return found or list(_wrong_references(actual, expected))


def _wrong_references(actual: State, expected: State) -> Iterator[RowDifference]:
    """Compare how many rows refer to each new row. Masks make all new ids alike, even if two items share one order."""
    new_ids = {table: _new_ids(changes) for table, changes in expected.items()}
    for table, changes in sorted(expected.items()):
        for column in dict.fromkeys(name for row in changes.added for name in row if [name] != changes.key):
            expected_values = _count_values(changes, column)
            actual_counts = sorted(_count_values(actual.get(table, UNCHANGED), column).values())
            expected_counts = sorted(expected_values.values())
            if actual_counts != expected_counts and _are_references(set(expected_values), table, new_ids):
                name = f"{column} (rows for each id)"
                yield RowDifference(
                    table=table, key={}, actual={name: str(actual_counts)}, expected={name: str(expected_counts)}
                )


def _are_references(values: set[str], table: str, new_ids: Mapping[str, set[str]]) -> bool:
    """Tell whether the values that a serial run has written to one column of `table` refer to new rows."""
    if values & new_ids[table] and len(values - new_ids[table]) <= 1:
        return True  # a chain, such as revisions with their parents. Only its first row refers to an old row
    return bool(values) and any(values <= ids for ids in new_ids.values())


def _new_ids(changes: TableChanges) -> set[str]:
    if len(changes.key) != 1:
        return set()
    return {canonical_text(row.new.get(changes.key[0])) for row in row_changes(changes) if not row.old}


def _count_values(changes: TableChanges, column: str) -> Counter[str]:
    values = [row.written.get(column) for row in row_changes(changes)]
    return Counter(canonical_text(value) for value in values if value is not None)


def _affected_rows(own: TableChanges, other: TableChanges) -> list[RowChange]:
    """Return the rows that one state has added, and the earlier rows that the other has removed.

    A row that both have removed is then on both sides, and cancels out.
    """
    return [*row_changes(own), *(RowChange(row, row) for row in other.removed)]


def _table_differences(
    table: str, key: Sequence[str], actual: list[TableRow], expected: list[TableRow]
) -> Iterator[RowDifference]:
    """Pair up the differing rows by their primary `key`. Yield the pairs, and then the extra and missing rows."""
    actual_counts = Counter(map(canonical_text, actual))
    expected_counts = Counter(map(canonical_text, expected))

    def unpaired(row: TableRow, *, is_surplus: bool) -> RowDifference:
        text = canonical_text(row)
        columns = {
            name: _shown(value) for name, value in row.items() if name not in key and not isinstance(value, _Masked)
        }
        return RowDifference(
            table=table,
            key=_shown_key(row, key),
            actual=columns if is_surplus else None,
            expected=None if is_surplus else columns,
            counts=(actual_counts[text], expected_counts[text]),
        )

    missing = _without(expected, actual)
    unpaired_rows: dict[str, RowDifference] = {}  # equal rows are reported once, with their counts
    for row in _without(actual, expected):
        partner = _closest_row(row, missing, key)
        if partner is None:
            unpaired_rows.setdefault(canonical_text(row), unpaired(row, is_surplus=True))
        else:
            missing = [other for other in missing if other is not partner]
            yield _changed_row(table, key, row, partner)
    for row in missing:
        unpaired_rows.setdefault(canonical_text(row), unpaired(row, is_surplus=False))
    yield from unpaired_rows.values()


def _without(rows: Iterable[TableRow], others: Iterable[TableRow]) -> list[TableRow]:
    """Subtract one multiset of rows from another."""
    counts = Counter(map(canonical_text, others))
    remaining = []
    for row in rows:
        text = canonical_text(row)
        if counts[text]:
            counts[text] -= 1
        else:
            remaining.append(row)
    return remaining


def _closest_row(row: TableRow, candidates: Iterable[TableRow], key: Sequence[str]) -> TableRow | None:
    """Return the candidate with the same primary key and the fewest differing values, if there is one."""
    same_key = [other for other in candidates if all(_are_equal(row.get(name), other.get(name)) for name in key)]
    return min(same_key, key=lambda other: len(_differing_values(row, other)), default=None)


def _changed_row(table: str, key: Sequence[str], actual: TableRow, expected: TableRow) -> RowDifference:
    actual_texts = {}
    expected_texts = {}
    for path, (actual_value, expected_value) in _differing_values(actual, expected).items():
        actual_texts[_encodable(path)] = _shown(actual_value, beside=expected_value)
        expected_texts[_encodable(path)] = _shown(expected_value, beside=actual_value)
    return RowDifference(table=table, key=_shown_key(actual, key), actual=actual_texts, expected=expected_texts)


def _differing_values(first: TableRow, second: TableRow, prefix: str = "") -> dict[str, tuple[object, object]]:
    """Return both values at each path where two rows differ, such as `data.credit`."""
    found: dict[str, tuple[object, object]] = {}
    for name in first | second:
        one = first.get(name, _ABSENT)
        other = second.get(name, _ABSENT)
        if _are_equal(one, other):
            continue
        if isinstance(one, dict) and isinstance(other, dict):
            found |= _differing_values(one, other, f"{prefix}{name}.")
        elif _are_lists_of_objects(one, other):
            found |= _differing_values(_by_index(one), _by_index(other), f"{prefix}{name}.")
        else:
            found[prefix + name] = (one, other)
    return found


def _are_equal(one: object, other: object) -> bool:
    return one is not _ABSENT and other is not _ABSENT and canonical_text(one) == canonical_text(other)


def _are_lists_of_objects(one: object, other: object) -> bool:
    """Tell whether two values can be compared item by item. A list of plain values is easier to read as a whole."""
    if not (isinstance(one, list) and isinstance(other, list) and len(one) == len(other)):
        return False
    return all(isinstance(item, dict) for item in (*one, *other))


def _by_index(items: Iterable[object]) -> TableRow:
    return {str(index): item for index, item in enumerate(items)}


def _shown_key(row: TableRow, key: Sequence[str]) -> dict[str, str]:
    return {name: _shown(row.get(name)) for name in key}


def _shown(value: object, beside: object = _ABSENT) -> str:
    """Format a value for a report. A long value is cut so that its first difference from `beside` remains."""
    if value is _ABSENT:
        return "absent"
    if value is None:
        return "NULL"
    text = canonical_text(_unmasked(value))
    if len(text) > _MAX_VALUE_CHARS and beside is not _ABSENT:
        pairs = zip(text, canonical_text(_unmasked(beside)), strict=False)
        first_difference = next((index for index, (one, other) in enumerate(pairs) if one != other), 0)
        if first_difference > _CONTEXT_CHARS:
            text = f"...{text[first_difference - _CONTEXT_CHARS :]}"
    return _encodable(text[:_MAX_VALUE_CHARS])


def _encodable(text: str) -> str:
    """Escape a lone surrogate, which JSON allows but an event does not."""
    return text.encode("utf-8", "backslashreplace").decode()


def _unmasked(value: object) -> object:
    if isinstance(value, _Masked):
        return value.value
    if isinstance(value, dict):
        return {name: _unmasked(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_unmasked(item) for item in value]
    return value
