"""Builds and lays out the table of what differs between a trial and its serial runs.

The first row is the heading. Each other row has a name, the value in the trial, and the value after each serial order.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from simharness.consistency.formats import Inconsistency, RowDifference
from simharness.processes.report.requests import abbreviated
from simharness.report.story.short_text import COLUMNS, cut
from simharness.support.safe_repr import counted

_MAX_BRIEF_ROWS: Final = 5
_MIN_CELL_CHARS: Final = len("if sent twice")
_SHORT_KEY: Final = " (id=1)"
_GAP: Final = "  "

Table = Sequence[Sequence[str]]


class _Value(NamedTuple):
    """One value that differs from one serial run."""

    name: str
    actual: str
    expected: str


def difference_table(found: Inconsistency) -> Table:
    """Return the differing state or, if the state is allowed, the differing answers."""
    if found.answers and not found.has_wrong_state:
        table = [["what differs", "this run", _order_name(found, (0, 1)), _order_name(found, (1, 0))]]
        by_request = zip(found.answers.actual, *found.answers.serial, strict=True)
        for number, answers in enumerate(by_request, start=1):
            table.append([f"answer to request {number}", *answers])
        return table

    rows: dict[tuple[str, str, int], list[str]] = {}
    for index, result in enumerate(found.serial):
        repeats = Counter[tuple[str, str]]()  # rows without a key can have the same name
        for row in result.rows:
            for name, actual, expected in _values(row):
                repeats[name, actual] += 1
                key = (name, actual, repeats[name, actual])
                rows.setdefault(key, _default_cells(found, row.table, actual))[index] = expected
    heading = ["what differs", "this run", *(_order_name(found, result.order) for result in found.serial)]
    return [heading, *([name, actual, *cells] for (name, actual, _), cells in rows.items())]


def _default_cells(found: Inconsistency, table: str, actual: str) -> list[str]:
    """Return the cells of the serial runs that do not list a value. It is certainly equal only if their whole table is."""
    return ["-" if any(row.table == table for row in result.rows) else actual for result in found.serial]


def _order_name(found: Inconsistency, order: Sequence[int]) -> str:
    if len(found.requests) == 1 or not order:
        names = {0: "if not sent", 1: "if sent once", 2: "if sent twice"}
        return names.get(len(order), f"if sent {len(order)} times")
    if len(order) == 1:
        return f"if only {order[0] + 1}"
    return f"if {order[0] + 1} then {order[1] + 1}"


def _values(row: RowDifference) -> Iterator[_Value]:
    if row.actual is not None and row.expected is not None:
        for column, actual in row.actual.items():
            yield _Value(f"{row.table}.{column}{_in_parentheses(row.key)}", actual, row.expected[column])
    else:
        key = row.key if max(row.counts) == 1 else {}  # several equal rows have different keys
        columns = key | (row.actual or row.expected or {})
        actual_count, expected_count = row.counts
        name = f"row of {row.table}{_in_parentheses(columns)}"
        yield _Value(name, counted(actual_count, "row"), counted(expected_count, "row"))


def _in_parentheses(values: Mapping[str, str]) -> str:
    if not values:
        return ""
    listed = ", ".join(f"{name}={value}" for name, value in values.items())
    return f" ({abbreviated(listed)})"


def table_lines(table: Table) -> list[str]:
    """Align a whole table."""
    return _aligned(table, _widths(table)) if table else []


def brief_table_lines(table: Table, main_table: str) -> list[str]:
    """Align the first rows, and prefer those about `main_table`. This cuts keys and values, but no column's name."""
    if not table:
        return []
    heading, *rows = table
    rows.sort(key=lambda row: main_table not in row[0])
    shown = [heading, *rows[:_MAX_BRIEF_ROWS]]
    lines = _aligned(shown, _narrowed(_widths(shown), [row[0] for row in shown]))
    if len(rows) > _MAX_BRIEF_ROWS:
        lines.append(f"({len(rows) - _MAX_BRIEF_ROWS} more in the full report)")
    return lines


def _widths(table: Table) -> list[int]:
    return [max(map(len, column)) for column in zip(*table, strict=True)]


def _aligned(table: Table, widths: Sequence[int]) -> list[str]:
    name_width, *value_widths = widths
    lines = []
    for name, *values in table:
        short_name = name if len(name) <= name_width else f"{name[: name_width - len('...)')]}...)"
        cells = [short_name, *_cut_values(values, value_widths)]
        padded = [cell.ljust(min(width, COLUMNS)) for cell, width in zip(cells, widths, strict=True)]
        lines.append(_GAP.join(padded).rstrip())
    return lines


def _narrowed(widths: Sequence[int], names: Sequence[str]) -> list[int]:
    """Take characters from the widest columns until the table fits the screen."""
    name_minimum = 0
    for name in names:
        before_key, _, key = name.partition(" (")
        name_minimum = max(name_minimum, len(before_key + _SHORT_KEY) if key else len(name))
    minimums = [name_minimum, *(_MIN_CELL_CHARS for _ in widths[1:])]

    narrowed = list(widths)
    while sum(narrowed) + len(_GAP) * len(narrowed) > COLUMNS:
        reducible = [index for index, width in enumerate(narrowed) if width > minimums[index]]
        if not reducible:
            break
        narrowed[max(reducible, key=lambda index: narrowed[index])] -= 1
    return narrowed


def _cut_values(values: Sequence[str], widths: Sequence[int]) -> list[str]:
    """Cut the values of one row that do not fit. They all start at the same position, so that they can be compared."""
    exceeded_widths = [width for value, width in zip(values, widths, strict=True) if len(value) > width]
    if not exceeded_widths:
        return [*values]
    start = _excerpt_start(values, chars=min(exceeded_widths) - 2 * len("..."))
    cells = []
    for value, width in zip(values, widths, strict=True):
        excerpt = value
        if len(value) > width and start > len("..."):
            excerpt = f"...{value[start:]}"
        cells.append(cut(excerpt, width, head=width))
    return cells


def _excerpt_start(values: Sequence[str], chars: int) -> int:
    """Return the start of the excerpt that tells the most values apart.

    The difference is in its middle. Without common text before it, an insertion would look like a longer excerpt.
    """
    long_values = [value for value in dict.fromkeys(values) if len(value) > chars]
    differences = [_common_length(pair) for pair in combinations(long_values, 2)]
    starts = sorted(max(position - chars // 2, 0) for position in differences)
    return max(starts, key=lambda start: len({value[start : start + chars] for value in long_values}), default=0)


def _common_length(values: Sequence[str]) -> int:
    """Return the length of the prefix that all values share."""
    length = 0
    for chars in zip(*values, strict=False):
        if len(set(chars)) > 1:
            break
        length += 1
    return length
