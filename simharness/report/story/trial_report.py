"""Explains a failed trial of a consistency check, for the terminal and for `templates/trial.html`.

A report has two parts. The *cause* is a title and the few statements that prove it. The *details* are the requests,
the table of what differs, the usual fix, and the rows of what happened. A brief report lists those rows only if it has no proof.
"""

import re
from collections import Counter
from collections.abc import Sequence
from textwrap import wrap
from typing import Final, NamedTuple

from simharness.report.story.difference_table import Table, brief_table_lines, difference_table, table_lines
from simharness.report.story.requests import abbreviated
from simharness.report.story.run_report import RunReport
from simharness.report.story.short_text import COLUMNS, cut, height
from simharness.report.story.trial_rows import ReportRow, rows_of
from simharness.search.findings.diagnosis import cause_of
from simharness.search.findings.trial_log import TrialLog, read_trial
from simharness.search.trial_cause import Cause, ProofStep
from simharness.simulator.engine.call_trace import requests_of
from simharness.support.safe_repr import printable

_INDENT: Final = "  "
_DETAIL_CHARS: Final = COLUMNS - len(_INDENT)
_FULL_CHARS: Final = 4 * COLUMNS
_MAX_SENDER_CHARS: Final = 30
_MIN_ROWS: Final = 8
_MIN_OUTCOME_CHARS: Final = 12
_LONG_SELECT_LIST: Final = re.compile(r"(?i)^( *SELECT )(?:(?! FROM ).){40,}(?= FROM )")
_ASSIGNMENT: Final = re.compile(r"""(?P<column>\w+)["`]? ?= ?[^,]{,24}""")
_UP_TO_TABLE: Final = re.compile(r"(?i) *(?:UPDATE|(?:SELECT|DELETE|INSERT|REPLACE)\b.*? (?:FROM|INTO)) \(?[^ (]+ ?")


class TrialReport(NamedTuple):
    """The report of one trial."""

    log: TrialLog
    cause: Cause
    rows: Sequence[ReportRow] = ()

    @property
    def setting(self) -> list[str]:
        """The requests, and the hold or the fault."""
        log = self.log
        if not log.trial.is_race:
            return [*(f"request: {name}" for name in log.request_names), f"fault:   {log.fault or 'none'}"]
        lines = [f"request {number}: {name}" for number, name in enumerate(log.request_names, 1)]
        if log.fault:
            lines.append(f"timing:    in request 1, {log.fault}; request 2 starts meanwhile")
        else:
            lines.append("timing:    both start at once")
        if log.trial.has_prelude:
            lines.append("before:    the requests that the test sends between these two")
        return lines

    @property
    def table(self) -> Table:
        """What differs. Empty if only an error has failed the trial."""
        return difference_table(self.log.found) if self.log.found else []

    @property
    def senders(self) -> list[str]:
        """The columns in which the page shows `rows`."""
        return self._requests_first([row.sender for row in self.rows])

    @property
    def proof_senders(self) -> list[str]:
        """The columns in which the page shows the proof."""
        return self._requests_first([step.sender for step in self.cause.proof])

    def _requests_first(self, senders: Sequence[str]) -> list[str]:
        requests = [name for name in self.log.http_requests if name in senders]
        return requests + sorted(set(senders) - {"", *requests})

    def lines(self, room: int | None = None) -> list[str]:
        """Return both parts, in full or for about `room` rows of the screen."""
        cause = self.cause_lines(is_brief=room is not None)
        details = self.detail_lines(None if room is None else room - height(cause))
        return cause + [_INDENT + line for line in details]

    def cause_lines(self, *, is_brief: bool) -> list[str]:
        """Return the title and the proof. Each step says who does what and where, and then quotes its statement."""
        proof = self.cause.proof
        chars = COLUMNS if is_brief else _FULL_CHARS
        lines = [self.cause.title]
        for step, summary in zip(proof, _step_summaries(proof), strict=True):
            lines.append(summary)
            if step.statement:
                statement = 3 * _INDENT + abbreviated(step.statement)
                lines.append(_fit_call(statement, abbreviated(step.outcome), chars, self.log.differing_columns))
        return [*map(printable, lines)]

    def detail_lines(self, room: int | None = None) -> list[str]:
        """Return the details, in full or for about `room` rows of the screen. The caller indents them."""
        table = table_lines(self.table) if room is None else brief_table_lines(self.table, self.cause.table)
        lines = [*self.setting, *table, *self._fix_lines(_FULL_CHARS if room is None else _DETAIL_CHARS)]
        if room is None:
            lines += self._row_lines(self.rows, _FULL_CHARS)
        elif not self.cause.proof:
            used = height(_INDENT + line for line in lines) + 2  # the rows have a heading and a closing note
            lines += self._row_lines(_best_rows(self.rows, max(room - used, _MIN_ROWS)), _DETAIL_CHARS)
        return [*map(printable, lines)]

    def _fix_lines(self, chars: int) -> list[str]:
        lines = []
        if line := self.cause.line_to_fix:
            place = f"line to fix: {line}"
            text = f"{place}: {line.source}" if line.source else place
            lines.append(cut(text, max(chars, len(place)), head=len(text)))
        if self.cause.usual_fix:
            label = "usual fix:   "
            lines += wrap(label + self.cause.usual_fix, _DETAIL_CHARS, subsequent_indent=" " * len(label))
        return lines

    def _row_lines(self, rows: Sequence[ReportRow], chars: int) -> list[str]:
        if not rows:
            return []
        columns = self.log.differing_columns
        sender_width = min(max(len(row.sender) for row in rows), _MAX_SENDER_CHARS)
        file_names = _short_file_names([row.line.file for row in rows if row.line])
        lines = ["what happened, in order:"]
        for row in rows:
            start = f"{_INDENT}{cut(row.sender, sender_width):<{sender_width}}  "
            place = f"  [{file_names[row.line.file]}:{row.line.line}]" if row.line else ""
            lines.append(start + _fit_call(row.text, row.outcome, chars - len(start + place), columns) + place)
        if len(rows) < len(self.rows):
            lines.append(f"{_INDENT}({len(self.rows) - len(rows)} more on the run page)")
        return lines


def _short_file_names(paths: Sequence[str]) -> dict[str, str]:
    """Map each path to its file name. A path stays whole if another path has the same file name."""
    names = {path: path.rpartition("/")[2] for path in paths}
    counts = Counter(names.values())
    return {path: name if counts[name] == 1 else path for path, name in names.items()}


def _best_rows(rows: Sequence[ReportRow], count: int) -> list[ReportRow]:
    ranked = sorted(range(len(rows)), key=lambda index: rows[index].rank)
    return [rows[index] for index in sorted(ranked[:count])]


def _step_summaries(proof: Sequence[ProofStep]) -> list[str]:
    """Return the sender, the action and the place of each step, in three columns. Long paths lose their start."""
    senders = [cut(step.sender, _MAX_SENDER_CHARS) for step in proof]
    sender_width = max(map(len, senders), default=0)
    action_width = max((len(step.action) for step in proof if step.line), default=0)
    summaries = []
    for step, sender in zip(proof, senders, strict=True):
        start = f"{_INDENT}{sender:<{sender_width}}  {step.action:<{action_width}}  "
        place = str(step.line or "")
        while len(start + place) > COLUMNS and "/" in place:
            _, _, place = place.partition("/")
        summaries.append((start + place).rstrip())
    return summaries


def _fit_call(text: str, outcome: str, chars: int, columns: Sequence[str]) -> str:
    """Cut a call and its outcome separately, to about `chars` in all.

    The table stays if it fits. The first differing column always stays with its value, even if the line then wraps.
    """
    text = printable(text)
    ending = f" -> {printable(outcome)}" if outcome else ""
    if len(text + ending) <= chars:
        return text + ending
    text = _LONG_SELECT_LIST.sub(r"\1...", text)
    up_to_table = _UP_TO_TABLE.match(text)
    kept = up_to_table.end() if up_to_table else 0
    if not outcome and not up_to_table:
        kept = chars  # an error, whose start says the most
    assignments = _ASSIGNMENT.finditer(text.partition(" WHERE ")[0])
    assigned_end = next((found.end() for found in assignments if found["column"] in columns), 0)
    kept = max(kept, assigned_end)

    share = chars // 2 if outcome.startswith("ERROR") else chars // 4
    ending_chars = max(chars - len(text), min(share, chars - kept - len("...")), _MIN_OUTCOME_CHARS)
    ending = cut(ending, ending_chars, head=ending_chars)
    text_chars = chars - len(ending)
    if assigned_end:
        text_chars = max(text_chars, assigned_end + len("..."))
    return cut(text, text_chars, head=kept) + ending


def trial_report(run: RunReport) -> TrialReport | None:
    """Return the report of a run; None if no trial has begun in it."""
    log = read_trial(run.trace, requests_of(run.messages))
    if log is None:
        return None
    return TrialReport(log, cause_of(log), rows_of(log))
