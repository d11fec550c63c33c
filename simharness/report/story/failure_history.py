"""The "What led to it" list of a failure report, and its layout for a terminal.

`run_story.py` chooses the rows. Each row is printed in three columns: time, place and text.
The brief layout is for the report that must fit one screen. It is narrower than the full layout,
and allows two lines per row. The origin of a request follows its text, in the brief layout only if
it fits into those two lines.
"""

from collections.abc import Sequence
from itertools import takewhile
from textwrap import wrap
from typing import Final, Literal, NamedTuple, Protocol

from simharness.report.story.short_text import COLUMNS, cut, height
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import printable
from simharness.support.units import seconds

_MAX_LINE_CHARS: Final = 170
_BRIEF_LINE_CHARS: Final = COLUMNS - 4
"""The report indents each row by four spaces."""
_WORD_CHARS: Final = 16
"""An allowance for the space that word wrapping wastes at the end of a line."""
_INDENT: Final = "  "
"""The indentation of a row's continuation lines."""


class HistoryRow(NamedTuple):
    """One row of a history. The field order makes rows sort chronologically."""

    at_ns: int
    order: int
    """Breaks ties in time: faults come first, then arriving messages, events, and outgoing requests."""
    where: str
    """A peer, `a to b`, or `network`."""
    text: str
    style: Literal["", "write", "warning", "fault", "broken"] = ""
    """`broken` marks the evidence, that is, the events that the failed check cites."""
    records: int = 1
    """How many requests, messages, events or faults the row covers. 0 for a row that only adds a remark."""
    rank: int = 0
    """A brief report drops the rows with the largest rank first."""
    origin: str = ""
    """The application's line that has sent a request, if that is known."""


class Section(NamedTuple):
    """Rows about one subject, such as the faults."""

    title: str
    rows: Sequence[HistoryRow]
    """In chronological order."""
    is_sample: bool = False
    """Whether the title says that rows are missing. A brief report gives each such row one line."""


class Examination(NamedTuple):
    """The results of the further runs for a failure's report."""

    remarks: Sequence[str] = ()
    sections: Sequence[Section] = ()
    passing: Scenario | None = None
    """The passing scenario with which a section compares the failure."""


class CustomReport(Protocol):
    """A plugin's own report of a failure. It replaces the steps, the faults and the history of a text report."""

    def cause_lines(self, room: int | None = None) -> list[str]:
        """Return the opening of the report, in full or for about `room` rows of the screen."""

    def detail_lines(self, *, is_brief: bool) -> list[str]:
        """Return the lines that follow the evidence. The caller indents them."""

    def lines(self, room: int | None = None) -> list[str]:
        """Return both parts, in full or for about `room` rows of the screen."""


class History(NamedTuple):
    """The events that led to a failure."""

    rows: Sequence[HistoryRow] = ()
    """In chronological order."""
    left_out: int = 0
    """How many requests, messages, events and faults up to the failure have no row."""
    custom: CustomReport | None = None
    """Replaces the rows."""
    sections: Sequence[Section] = ()
    """The context of a failed history, such as its faults. They precede the rows."""
    examination: Examination = Examination()

    @property
    def note(self) -> str:
        """The sentence about what is left out."""
        return f"{self.left_out} more {'row is' if self.left_out == 1 else 'rows are'} left out."


def history_lines(history: History, *, is_brief: bool = False) -> list[str]:
    """Return the rows for a terminal, and how many are left out."""
    if history.custom:
        return history.custom.lines()
    note = [f"({history.note} See the run page.)"] if history.left_out else []
    return _format_rows(history.rows, is_brief=is_brief) + note


def fault_lines(history: History, *, is_brief: bool = False) -> list[str]:
    """Return the faults among the rows, for a terminal."""
    return _format_rows([row for row in history.rows if row.style == "fault"], is_brief=is_brief)


def section_lines(section: Section, room: int | None = None) -> list[str]:
    """Return the title and the rows of a section. With `room`, drop the least relevant rows to fit that many lines."""
    ranked = sorted(section.rows, key=lambda row: row.rank)
    if room is None:
        return _section_lines(section, ranked, is_brief=False)
    del ranked[room:]
    while len(ranked) > 1 and height(_section_lines(section, ranked, is_brief=True)) > room:
        ranked.pop()
    return _section_lines(section, ranked, is_brief=True)


def _section_lines(section: Section, rows: Sequence[HistoryRow], *, is_brief: bool) -> list[str]:
    lines = [f"{section.title}:" if section.rows else f"{section.title}: none"]
    width = (_BRIEF_LINE_CHARS if is_brief else _MAX_LINE_CHARS) + len(_INDENT)
    time_width = max((len(seconds(row.at_ns)) for row in rows), default=0)
    for row in sorted(rows):
        time = f"{_INDENT}{seconds(row.at_ns):>{time_width}}  "
        line = time + printable(f"{row.where}: {row.text}")
        if section.is_sample:
            lines.append(cut(line, width, head=width * 3 // 4))
        else:
            lines += wrap(line, width, subsequent_indent=" " * len(time) + _INDENT, break_on_hyphens=False)
    if len(rows) < len(section.rows) and not section.is_sample:
        lines.append(f"{_INDENT}(and {len(section.rows) - len(rows)} more)")
    return lines


def context_lines(history: History) -> list[str]:
    """Return all sections in full."""
    return [line for section in history.sections for line in section_lines(section)]


def most_relevant(history: History, room: int) -> History:
    """Drop the least relevant rows until the brief layout fits into `room` screen lines."""
    ranked = sorted(history.rows, key=lambda row: (row.rank, -row.at_ns))
    # Faults and evidence rank first, but must not crowd out the rows that connect them. So each
    # style keeps its priority for only a third of the room.
    surplus: list[HistoryRow] = []
    for style in ("fault", "broken"):
        rows_of_style = [row for row in ranked if row.style == style]
        surplus += rows_of_style[room // 3 :]
    ranked.sort(key=lambda row: row in surplus)
    while ranked and height(history_lines(history, is_brief=True)) > room:
        dropped = ranked.pop()
        history = History(sorted(ranked), history.left_out + max(dropped.records, 1))
    return history


def repeats_faults(history: History) -> bool:
    """Return whether the history adds nothing to `fault_lines`.

    This is the case if all rows concern the same peer, and only faults precede the evidence.
    """
    before_evidence = takewhile(lambda row: row.style != "broken", history.rows)
    styles = {row.style for row in before_evidence}
    places = {row.where for row in history.rows}
    return styles == {"fault"} and len(places) == 1


def _format_rows(rows: Sequence[HistoryRow], *, is_brief: bool) -> list[str]:
    time_width = max((len(seconds(row.at_ns)) for row in rows), default=0)
    place_width = max((len(row.where) for row in rows), default=0) + len(":")
    line_width = _BRIEF_LINE_CHARS if is_brief else _MAX_LINE_CHARS
    wrap_row = _wrap_brief if is_brief else _wrap_full
    lines = []
    for row in rows:
        place = f"{printable(row.where)}:"
        prefix = f"{seconds(row.at_ns):>{time_width}}  {place:<{place_width}} "
        text_width = max(line_width - len(prefix), line_width // 2)
        first, *rest = _with_origin(wrap_row(row, text_width), row.origin, text_width, is_brief=is_brief)
        lines.append(prefix + first)
        lines.extend(" " * len(prefix) + line for line in rest)
    return lines


def _with_origin(lines: list[str], origin: str, width: int, *, is_brief: bool) -> list[str]:
    if not origin:
        return lines
    note = f"{_INDENT}[{printable(origin)}]"
    *earlier, last = lines
    if len(last) + len(note) <= width:
        return [*earlier, last + note]
    if is_brief and (earlier or len(note) > width):
        return lines
    return [*lines, note]


def _wrap_brief(row: HistoryRow, width: int) -> list[str]:
    """Fit a row's text into two lines, preferably with the break between a request and its reply."""
    text = printable(row.text)
    request, arrow, reply = text.partition(" -> ")
    if arrow:
        request_fills_line = width // 2 <= len(request) <= width
        if request_fills_line and len(text) > width:
            return [request, cut(f"{_INDENT}-> {reply}", width)]
        text = _cut_request_and_reply(text, 2 * width - _WORD_CHARS)
    first = next(iter(wrap(text, width, break_on_hyphens=False)), "")
    rest = text.removeprefix(first).strip()
    if not rest:
        return [first]
    return [first, _INDENT + cut(rest, width - len(_INDENT))]


def _wrap_full(row: HistoryRow, width: int) -> list[str]:
    """Fit a row's text into one line, unless the row is a write or a warning."""
    text = printable(row.text)
    if len(text) <= width or row.style not in ("write", "warning"):
        return [_cut_request_and_reply(text, width)]

    # Payloads and errors explain most failures, so the request and the reply get about two lines each.
    request, arrow, reply = text.partition(" -> ")
    parts = [request, f"-> {reply}"] if arrow else [request]
    lines: list[str] = []
    for part in parts:
        shortened = cut(part, 2 * (width - _WORD_CHARS))
        lines += wrap(shortened, width - len(_INDENT), break_on_hyphens=False)
    if not lines:  # only whitespace
        return [""]
    return [lines[0], *(_INDENT + line for line in lines[1:])]


def _cut_request_and_reply(text: str, width: int) -> str:
    """Shorten the two sides of `request -> reply` separately, so that both remain visible."""
    if len(text) <= width:
        return text
    request, arrow, reply = text.partition(" -> ")
    width -= len(arrow)
    request = cut(request, max(width // 2, width - len(reply)))
    return f"{request}{arrow}{cut(reply, width - len(request))}"
