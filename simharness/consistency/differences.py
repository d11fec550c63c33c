"""Compare two states, apart from their masked values.

A *state* lists the rows that a run has added to and removed from each table; an update does both.
`actual` is the state of a trial, and `expected` is the state of a serial run.

Each row is first converted to its *compared form*, in which masked values such as ids look alike.
The rows that only one state has are then paired up, to say which columns differ. Last, `renaming.py`
checks that both states use their new ids and tokens in the same places.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any

from simharness.consistency.compared_form import ABSENT, Masker, encodable, shown, shown_columns, shown_key
from simharness.consistency.formats import RowDifference
from simharness.consistency.masks import Noise
from simharness.consistency.renaming import ComparedState, wrong_links
from simharness.consistency.states import UNCHANGED, RowChange, canonical_text, row_changes
from simharness.processes.shared.table_changes import State, TableChanges, TableRow


def unstable_tables(first: State, second: State, masks: Collection[Noise]) -> list[str]:
    """Return the tables in which two fault-free runs differ beyond the masks. Their earlier rows may have other ids."""
    masker = Masker(masks)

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
    masker = Masker(masks)
    found: list[RowDifference] = []
    actual_tables: dict[str, list[TableRow]] = {}
    expected_tables: dict[str, list[TableRow]] = {}
    for table, changes in sorted((actual | expected).items()):
        actual_changes = actual.get(table, UNCHANGED)
        expected_changes = expected.get(table, UNCHANGED)
        actual_rows = _affected_rows(actual_changes, expected_changes)
        expected_rows = _affected_rows(expected_changes, actual_changes)
        masker.group_times(table, [*actual_rows, *expected_rows], tolerance_seconds)
        actual_forms = [masker.compared_row(table, row) for row in actual_rows]
        expected_forms = [masker.compared_row(table, row) for row in expected_rows]
        found += _table_differences(table, changes.key, actual_forms, expected_forms)
        # A difference may be accepted, so it must not hide a wrong link in the rest of the state.
        actual_tables[table], expected_tables[table] = _equal_parts(actual_forms, expected_forms)
    return [*found, *wrong_links(ComparedState(actual, actual_tables), ComparedState(expected, expected_tables))]


def _equal_parts(actual: list[TableRow], expected: list[TableRow]) -> tuple[list[TableRow], list[TableRow]]:
    """Return the rows of two tables without the fields that differ, and without the rows that then still differ."""
    if len(actual) == len(expected):
        actual, expected = _without_differing_fields(actual, expected)
    actual_counts = Counter(map(canonical_text, actual))
    expected_counts = Counter(map(canonical_text, expected))

    def is_matched(row: TableRow) -> bool:
        text = canonical_text(row)
        return actual_counts[text] == expected_counts[text]

    return list(filter(is_matched, actual)), list(filter(is_matched, expected))


def _without_differing_fields(actual: list[Any], expected: list[Any]) -> tuple[list[Any], list[Any]]:
    """Given the values that two tables have at one path, replace the parts that differ with None."""
    if Counter(map(canonical_text, actual)) == Counter(map(canonical_text, expected)):
        return actual, expected
    values = [*actual, *expected]
    if all(isinstance(value, list) for value in values):
        actual, expected = _without_differing_items(actual, expected)
        if Counter(map(canonical_text, actual)) == Counter(map(canonical_text, expected)):
            return actual, expected
    if not all(isinstance(value, dict) for value in values):
        return [None] * len(actual), [None] * len(expected)
    rows: list[TableRow] = [{} for _ in values]
    for name in dict.fromkeys(name for value in values for name in value):
        fields = [value.get(name) for value in values]
        actual_fields, expected_fields = _without_differing_fields(fields[: len(actual)], fields[len(actual) :])
        for row, field in zip(rows, actual_fields + expected_fields, strict=True):
            row[name] = field
    return rows[: len(actual)], rows[len(actual) :]


def _without_differing_items(actual: list[list[Any]], expected: list[list[Any]]) -> tuple[list[Any], list[Any]]:
    """Do the same for the items of arrays. Sort them afterwards, because a field that differs may have ordered them."""
    actual_items, expected_items = _without_differing_fields(list(chain(*actual)), list(chain(*expected)))
    items = chain(actual_items, expected_items)
    arrays = [sorted(islice(items, len(array)), key=canonical_text) for array in [*actual, *expected]]
    return arrays[: len(actual)], arrays[len(actual) :]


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
        columns = {name: value for name, value in shown_columns(row).items() if name not in key}
        return RowDifference(
            table=table,
            key=shown_key(row, key),
            actual=columns if is_surplus else None,
            expected=None if is_surplus else columns,
            unmasked=shown_columns(row),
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
        actual_texts[encodable(path)] = shown(actual_value, beside=expected_value)
        expected_texts[encodable(path)] = shown(expected_value, beside=actual_value)
    equal_columns = {name: value for name, value in actual.items() if _are_equal(value, expected.get(name, ABSENT))}
    return RowDifference(
        table=table,
        key=shown_key(actual, key),
        actual=actual_texts,
        expected=expected_texts,
        unmasked=shown_columns(equal_columns),
    )


def _differing_values(first: TableRow, second: TableRow, prefix: str = "") -> dict[str, tuple[object, object]]:
    """Return both values at each path where two rows differ, such as `data.credit`."""
    found: dict[str, tuple[object, object]] = {}
    for name in first | second:
        one = first.get(name, ABSENT)
        other = second.get(name, ABSENT)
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
    return one is not ABSENT and other is not ABSENT and canonical_text(one) == canonical_text(other)


def _are_lists_of_objects(one: object, other: object) -> bool:
    """Tell whether two values can be compared item by item. A list of plain values is easier to read as a whole."""
    if not (isinstance(one, list) and isinstance(other, list) and len(one) == len(other)):
        return False
    return all(isinstance(item, dict) for item in (*one, *other))


def _by_index(items: Iterable[object]) -> TableRow:
    return {str(index): item for index, item in enumerate(items)}
