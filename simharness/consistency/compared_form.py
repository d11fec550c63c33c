"""Convert rows to their *compared form*, in which masked values look alike, and format values for reports.

A *mask* marks a value that varies between correct runs, such as an id (`masks.py`). It hides only
what a request has written: NULL stays apart from a value, and so does a column that is left as it was.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final, Self

from simharness.consistency.masks import (
    Mask,
    MaskKind,
    Noise,
    PathStep,
    RowSample,
    ValuePath,
    merged_mask,
    unix_seconds,
)
from simharness.consistency.states import RowChange, canonical_text
from simharness.processes.shared.table_changes import TableRow

_MAX_VALUE_CHARS: Final = 400
_CONTEXT_CHARS: Final = 40
"""A long value is shown from this many characters before its first difference."""
ABSENT: Final = object()
"""Stands for a field that only the other row has."""


class Masked(str):
    """The compared form of a masked value. It keeps the real value for reports.

    Rows are compared as JSON, in which this is a placeholder string that depends only on the time group.
    So all values of a group are equal and hash alike, and none can serve as a key.
    """

    __slots__ = ("mask", "value")
    value: object
    mask: Mask

    def __new__(cls, value: object, mask: Mask, group: int = 0) -> Self:
        """Wrap a value. `group` is its time group, or 0 if it is no time."""
        masked = super().__new__(cls, f"\0masked {group}")
        masked.value = value
        masked.mask = mask
        return masked


class Masker:
    """Converts rows to their compared form.

    Times are compared by *group*: sorted times at one path belong to the same group while each is
    within the tolerance of the one before. First call `group_times` for each table, with the rows of both
    states. The times that it has not seen are all in one group.
    """

    def __init__(self, noise: Collection[Noise]) -> None:
        self._masks: dict[ValuePath, Mask] = {}
        for mask in noise:
            if isinstance(mask, Mask):
                self._masks[mask.path] = merged_mask(self._masks.get(mask.path, mask), mask)
        samples = [sample for sample in noise if isinstance(sample, RowSample)]
        noisy_rows = {(sample.path, sample.key) for sample in samples if not sample.is_stable}
        self._stable_rows = {(sample.path, sample.key) for sample in samples} - noisy_rows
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
            path = (table, column)
            # An existing row needs no mask if all serial runs have written the same value to it (`RowSample`).
            is_stable = bool(row.old) and (path, row.key) in self._stable_rows
            # Ids are masked anyway: SQLite assigns the same ones in every serial run, but a race may swap them.
            is_id = path in self._masks and self._masks[path].kind is MaskKind.ID
            if is_id or not is_stable:
                compared[column] = self._compared(path, value)
        return compared

    def _compared(self, path: ValuePath, value: object) -> object:
        if value is not None and path in self._masks:
            return self._masked(self._masks[path], value)
        item_path = (*path, PathStep.ITEM)
        keys_path = (*path, PathStep.KEYS)
        if isinstance(value, dict) and keys_path in self._masks:  # masked keys would collide in a dictionary
            entries = [[self._compared(keys_path, key), self._compared(item_path, item)] for key, item in value.items()]
            return sorted(entries, key=canonical_text)
        if isinstance(value, dict):
            return {name: self._compared((*path, name), item) for name, item in value.items()}
        if isinstance(value, list):
            items = [self._compared(item_path, item) for item in value]
            return sorted(items, key=canonical_text) if (*path, PathStep.ORDER) in self._masks else items
        return value

    def _masked(self, mask: Mask, value: object) -> Masked:
        time = unix_seconds(value) if mask.kind is MaskKind.TIME else None
        if time is None:
            return Masked(value, mask)
        self._seen_times[mask.path].add(time)
        return Masked(value, mask, self._groups.get((mask.path, time), 0))


def shown_key(row: TableRow, key: Iterable[str]) -> dict[str, str]:
    """Format the primary key of a row."""
    return {name: shown(row.get(name)) for name in key}


def shown_columns(row: TableRow) -> dict[str, str]:
    """Format the columns of a row that are not masked."""
    return {name: shown(value) for name, value in row.items() if not isinstance(value, Masked)}


def shown(value: object, beside: object = ABSENT) -> str:
    """Format a value for a report. A long value is cut so that its first difference from `beside` remains."""
    if value is ABSENT:
        return "absent"
    if value is None:
        return "NULL"
    text = canonical_text(_unmasked(value))
    if len(text) > _MAX_VALUE_CHARS and beside is not ABSENT:
        pairs = zip(text, canonical_text(_unmasked(beside)), strict=False)
        first_difference = next((index for index, (one, other) in enumerate(pairs) if one != other), 0)
        if first_difference > _CONTEXT_CHARS:
            text = f"...{text[first_difference - _CONTEXT_CHARS :]}"
    return encodable(text[:_MAX_VALUE_CHARS])


def encodable(text: str) -> str:
    """Escape a lone surrogate, which JSON allows but an event does not."""
    return text.encode("utf-8", "backslashreplace").decode()


def _unmasked(value: object) -> object:
    if isinstance(value, Masked):
        return value.value
    if isinstance(value, dict):
        return {name: _unmasked(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_unmasked(item) for item in value]
    return value
