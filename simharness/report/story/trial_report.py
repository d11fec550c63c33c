"""Explains a failed trial of a consistency check: its requests, its fault, the rows that differ, and the statements on them."""

import json
import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from itertools import takewhile
from typing import Final, NamedTuple

import msgspec

from simharness.report.story.fault_spans import CRASH_LABELS, faults_of
from simharness.report.story.requests import abbreviated, requests_of
from simharness.report.story.run_report import RunReport
from simharness.report.story.short_text import COLUMNS, clipped, cut, height
from simharness.report.story.trial_rows import UNRELATED, ReportRow, rows_of, sqlite_calls
from simharness.search.coverage.fault_coverage import counted
from simharness.search.program_report import failure_title
from simharness.simulator.engine.call_trace import Request
from simharness.simulator.process_formats.consistency import (
    INCONSISTENCY,
    ConsistencyTrial,
    Inconsistency,
    RowDifference,
)
from simharness.simulator.process_formats.program_events import PROGRAM_FAILED
from simharness.simulator.process_formats.service_test import FAULTS_BEGAN, FAULTS_ENDED, TEST_PEER
from simharness.simulator.scenario.scenario import trial_of
from simharness.support.safe_repr import printable

_MIN_ROWS: Final = 8
_MAX_TABLE_ROWS: Final = 7
_MIN_CELL: Final = 13
_MAX_CELL: Final = 60
_LONG_SELECT_LIST: Final = re.compile(r"(?i)^( *SELECT )(?:(?! FROM ).){20,}(?= FROM )")
_UP_TO_TABLE: Final = re.compile(r"(?i) *(?:UPDATE|(?:SELECT|DELETE|INSERT|REPLACE)\b.*? (?:FROM|INTO)) [^ (]+ ?")


class TrialReport(NamedTuple):
    """The report of one trial. `found` is None if only an error has failed it."""

    trial: ConsistencyTrial
    found: Inconsistency | None
    requests: Sequence[str] = ()
    rows: Sequence[ReportRow] = ()

    @property
    def setting(self) -> list[str]:
        """The requests, and the hold or the fault."""
        fault = self.found.fault if self.found else self.trial.fault
        names = self.found.requests if self.found else self.requests
        if len(self.trial.requests) == 1:
            return [*(f"request: {name}" for name in names[:1]), f"fault:   {fault or 'none'}"]
        timing = f"in request 1, {fault}; request 2 starts meanwhile" if fault else "both start at once"
        lines = [*(f"request {number}: {name}" for number, name in enumerate(names, 1)), f"timing:    {timing}"]
        if self.trial.has_prelude:
            lines.append("before:    the requests that the test sends between these two")
        return lines

    @property
    def table(self) -> list[list[str]]:
        """A heading, then each value that differs: in this run, and after each serial order."""
        if self.found is None:
            return []
        serial = self.found.serial
        if (answers := self.found.answers) and not serial:
            heading = ["what differs", "this run", self._order_name((0, 1)), self._order_name((1, 0))]
            by_request = enumerate(zip(answers.actual, *answers.serial, strict=True), start=1)
            return [heading, *([f"answer to request {number}", *texts] for number, texts in by_request)]
        rows: dict[tuple[str, str, int], list[str]] = {}
        for index, result in enumerate(serial):
            cells = [(*cell, row.table) for row in result.rows for cell in _cells(row)]
            for place, (name, actual, expected, table) in enumerate(cells):
                repeats = sum(cell[:2] == (name, actual) for cell in cells[:place])
                equal = ["-" if any(row.table == table for row in other.rows) else actual for other in serial]
                rows.setdefault((name, actual, repeats), equal)[index] = expected
        heading = ["what differs", "this run", *(self._order_name(result.order) for result in serial)]
        return [heading, *([name, actual, *others] for (name, actual, _), others in rows.items())]

    def _order_name(self, order: Sequence[int]) -> str:
        if len(self.trial.requests) == 1 or not order:
            return {0: "if not sent", 1: "if sent once", 2: "if sent twice"}.get(
                len(order), f"if sent {len(order)} times"
            )
        if len(order) == 1:
            return f"if only {order[0] + 1}"
        return f"if {order[0] + 1} then {order[1] + 1}"

    @property
    def senders(self) -> list[str]:
        """The columns of the page. The requests come first."""
        names = dict.fromkeys(row.sender for row in self.rows if row.sender)
        return sorted(names, key=lambda name: (not name.startswith(("request", "retry")), name))

    @property
    def accept(self) -> str:
        """The argument that accepts the finding."""
        return f"accept={json.dumps(self.found.differences, ensure_ascii=False)}" if self.found else ""

    def lines(self, room: int | None = None) -> list[str]:
        """Return the report for a terminal, in full or for about so many rows of the screen."""
        table = _aligned(self.table, is_brief=room is not None)
        rows = [*self.rows]
        start = [*self.setting, *(table if room is None else clipped(table, _MAX_TABLE_ROWS))]
        end = ["if this is harmless, add to check_consistency():", f"  {self.accept}"] if self.found else []
        if room is not None:
            ranked = sorted(range(len(rows)), key=lambda index: rows[index].rank)
            fitting = max(room - height(f"  {line}" for line in start + end) - 2, _MIN_ROWS)
            rows = [rows[index] for index in sorted(ranked[:fitting]) if rows[index].rank < UNRELATED]
        width = max((len(row.sender) for row in rows), default=0)
        chars = 4 * COLUMNS if room is None else COLUMNS - width - 6
        lines = [f"  {row.sender:<{width}}  {_fitted(row, chars)}" for row in rows]
        if len(rows) < len(self.rows):
            lines.append(f"  ({len(self.rows) - len(rows)} more on the run page)")
        if lines:
            lines.insert(0, "what happened, in order:")
        return [*map(printable, start), *lines, *end]


def _fitted(row: ReportRow, chars: int) -> str:
    """Cut a statement and its reply separately. The name of the table and the start of an error stay."""
    text = printable(row.text)
    statement, arrow, reply = text.rpartition(" -> ") if " -> " in text else (text, "", "")
    if len(text) <= chars or (row.is_error and not arrow):
        return cut(text, chars, head=chars)
    statement = _LONG_SELECT_LIST.sub(r"\1...", statement)
    head = found.end() if (found := _UP_TO_TABLE.match(statement)) else 0
    share = min(chars // 2, chars - head - len("...")) if row.is_error else 0
    ending = cut(arrow + reply, max(chars // 3, share, chars - len(statement)), head=chars * row.is_error)
    return cut(statement, chars - len(ending), head) + ending


def _cells(row: RowDifference) -> Iterator[tuple[str, str, str]]:
    def listed(values: dict[str, str]) -> str:
        return abbreviated(f" ({', '.join(f'{name}={value}' for name, value in values.items())})") if values else ""

    if row.actual is not None and row.expected is not None:
        yield from (
            (f"{row.table}.{name}{listed(row.key)}", value, row.expected[name]) for name, value in row.actual.items()
        )
    else:
        name = f"row of {row.table}{listed(row.key | (row.actual or row.expected or {}))}"
        actual_count, expected_count = row.counts
        yield name, counted(actual_count, "row"), counted(expected_count, "row")


def _cut_values(values: Sequence[str], widths: Sequence[int]) -> list[str]:
    """Cut the values of one row. If different ones would then look equal, show them from their first difference."""
    shortened = [cut(value, min(widths)) for value in dict.fromkeys(values)]
    alike = [value for value in values if shortened.count(cut(value, min(widths))) > 1]
    start = sum(1 for _ in takewhile(lambda chars: len(set(chars)) == 1, zip(*alike, strict=False)))
    cells = []
    for value, width in zip(values, widths, strict=True):
        if value in alike and len(value) > width:
            cells.append(f"...{cut(value[start:], width - 3)}")
        else:
            cells.append(cut(value, width))
    return cells


def _aligned(table: Sequence[Sequence[str]], *, is_brief: bool) -> list[str]:
    """Return the lines of a table. A brief one cuts keys and values, but never the name of a table or column."""
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    name_widths = [name.find(" (") + len(" (id=1)") if " (" in name else len(name) for name, *_ in table]
    minimum = [max(name_widths, default=0)]
    minimum += [_MIN_CELL] * len(widths)
    while is_brief and sum(widths) + 2 * len(widths) > COLUMNS:
        if not (wide := [index for index, width in enumerate(widths) if width > minimum[index]]):
            break
        widths[max(wide, key=widths.__getitem__)] -= 1

    def line(name: str, *values: str) -> str:
        name = name if len(name) <= widths[0] else f"{name[: widths[0] - 4]}...)"
        cells = name, *_cut_values(values, widths[1:])
        return "  ".join(cell.ljust(min(width, COLUMNS)) for cell, width in zip(cells, widths, strict=True))

    return [line(*row).rstrip() for row in table]


def named_requests(sent: list[Request], trial: ConsistencyTrial, found: Inconsistency | None) -> dict[str, Request]:
    """Return the requests of the test peer by their names in the report. They get numbers only if those are certain."""
    if len(trial.requests) == 1:
        return {f"retry {index}" if index else "request": request for index, request in enumerate(sent)}
    if found and not found.fault:  # two threads have sent them, in any order

        def fits(request: Request, name: str, status: int) -> bool:
            start = " ".join(request.text.split()[:2]).partition("?")[0]
            return fnmatchcase(start, name.partition(" #")[0]) and (not status or request.reply.startswith(str(status)))

        orders = [order for order in (sent, sent[::-1]) if all(map(fits, order, found.requests, found.statuses))]
        if not orders or (orders[1:] and found.requests[0] != found.requests[1]):
            return dict(zip(("one request", "the other"), sent, strict=False))
        sent = orders[0]
    return {f"request {number}": request for number, request in enumerate(sent, 1)}


def trial_report(run: RunReport) -> TrialReport | None:
    """Return the report of a run; None if no trial has begun in it."""
    trace = run.trace
    began_ns = next((event.at_ns for event in trace.of_kind(FAULTS_BEGAN)), None)
    if (trial := trial_of(trace.scenario)) is None or began_ns is None:
        return None
    ended_ns = next((event.at_ns for event in trace.of_kind(FAULTS_ENDED)), run.end_ns)
    errors = trace.of_kind(PROGRAM_FAILED)
    finding = next((error.event[INCONSISTENCY] for error in errors if INCONSISTENCY in error.event), None)
    found = None if finding is None else msgspec.convert(finding, Inconsistency)
    crashes = [fault for fault in faults_of(trace, run.end_ns) if fault.label in CRASH_LABELS]
    calls = sorted([*requests_of(run.messages), *sqlite_calls(trace.events, crashes)], key=lambda call: call.sent_at_ns)
    calls = [call for call in calls if call.sent_at_ns >= began_ns]
    sent = named_requests(
        [call for call in calls if call.client == TEST_PEER and call.sent_at_ns < ended_ns], trial, found
    )
    differences = [row for result in found.serial for row in result.rows] if found else []
    tables = list(dict.fromkeys(row.table.rpartition(".")[2] for row in differences))
    columns = list(dict.fromkeys(name for row in differences if row.expected for name in row.actual or ()))
    titles = " ".join(failure_title(error.event) for error in errors)
    rows = [
        *rows_of([call for call in calls if call.client != TEST_PEER], sent, tables, columns, titles),
        *(ReportRow(crash.start_ns, "", f"{crash.peer} crashes", "fault") for crash in crashes),
    ]
    for error in errors:
        if error.host != TEST_PEER:
            text = f"{error.host} fails: {failure_title(error.event)}"
            rows.append(ReportRow(error.at_ns, "", text, "broken", is_error=True))
    for name, request in sent.items():
        answer = "gets no answer" if request.replied_at_ns is None else f"is answered {cut(request.reply, _MAX_CELL)}"
        rank = 3 if found else 0  # the headline of a finding has the statuses
        rows.append(ReportRow(request.end_ns or ended_ns, name, answer, "quiet", rank))
    texts = [cut(abbreviated(request.text), _MAX_CELL) for request in sent.values()]
    return TrialReport(trial, found, texts, sorted(rows, key=lambda row: row.at_ns))
