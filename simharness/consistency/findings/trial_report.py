"""Explains a failed trial of a consistency check, for the terminal and for `trial_story.html`.

A report has two parts. The *cause* is a title and the conflicting statements. The *details* are the requests, the table
of what differs and the usual fix. A full report ends with all steps of the trial.

A quoted statement is never rewritten. It can only lose parts, each of which is replaced by dots.
"""

import re
from collections import Counter
from collections.abc import Sequence
from textwrap import wrap
from typing import Final, NamedTuple

from simharness.consistency.findings.difference_table import Table, brief_table_lines, difference_table, table_lines
from simharness.consistency.findings.trial_cause import Cause, Rank, TrialStep, best_steps
from simharness.consistency.findings.trial_log import TrialLog
from simharness.processes.report.requests import abbreviated
from simharness.report.story.short_text import COLUMNS, cut, height
from simharness.support.safe_repr import printable

_INDENT: Final = "  "
_DETAIL_CHARS: Final = COLUMNS - len(_INDENT)
_FULL_CHARS: Final = 4 * COLUMNS
_MIN_STEPS: Final = 6
_MIN_OUTCOME_CHARS: Final = 12
_LONG_SELECT_LIST: Final = re.compile(r"(?i)^(SELECT )(?:(?! FROM ).){40,}(?= FROM )")
_ASSIGNMENT: Final = re.compile(r"""["`]?(?P<column>\w+)["`]? ?= ?[^,]{,24}""")
_UP_TO_TABLE: Final = re.compile(r"(?i)(?:UPDATE|(?:SELECT|DELETE|INSERT|REPLACE)\b.*? (?:FROM|INTO)) \(?[^ (]+ ?")


class TrialReport(NamedTuple):
    """The report of one trial."""

    log: TrialLog
    cause: Cause
    steps: Sequence[TrialStep] = ()
    """All steps, of which `cause.steps` are a selection."""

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

    def senders_of(self, steps: Sequence[TrialStep]) -> list[str]:
        """Return the columns in which the page shows some steps. The requests come first."""
        senders = {step.sender for step in steps}
        requests = [name for name in self.log.http_requests if name in senders]
        return requests + sorted(senders - {"", *requests})

    def lines(self, room: int | None = None) -> list[str]:
        """Return both parts, in full or for about `room` rows of the screen."""
        details = [_INDENT + line for line in self.detail_lines(is_brief=room is not None)]
        return self.cause_lines(None if room is None else room - height(details)) + details

    def cause_lines(self, room: int | None = None) -> list[str]:
        """Return the title and the conflicting statements, in full or for about `room` rows of the screen."""
        steps = self.cause.steps
        if room is None:
            return [printable(self.cause.title), *self._step_lines(steps, _FULL_CHARS)]
        total = sum(step.rank is not Rank.REST for step in self.steps or steps)
        for count in range(max(len(steps), _MIN_STEPS), _MIN_STEPS - 1, -1):
            shown = best_steps(steps, count)
            lines = [printable(self.cause.title), *self._step_lines(shown, COLUMNS)]
            if len(shown) < total:
                lines.append(f"{_INDENT}({total - len(shown)} more in the full report)")
            if height(lines) <= room:
                break
        return lines

    def detail_lines(self, *, is_brief: bool) -> list[str]:
        """Return the details. The caller indents them."""
        main_table = self.cause.tables[0] if self.cause.tables else ""
        lines = [*self.setting, *(brief_table_lines(self.table, main_table) if is_brief else table_lines(self.table))]
        if self.cause.usual_fix:
            label = "usual fix: "
            lines += wrap(label + self.cause.usual_fix, _DETAIL_CHARS, subsequent_indent=" " * len(label))
        if self.steps and not is_brief:
            lines += ["what happened, in order:", *self._step_lines(self.steps, _FULL_CHARS)]
        return [*map(printable, lines)]

    def _step_lines(self, steps: Sequence[TrialStep], chars: int) -> list[str]:
        """Return a line for each step, with its place in the code. A heading marks each change of the sender."""
        file_names = _short_file_names([step.line.file for step in steps if step.line])
        places = [f"{file_names[step.line.file]}:{step.line.line}  " if step.line else "" for step in steps]
        place_width = max(map(len, places), default=0)
        columns = self.log.differing_columns
        lines = []
        sender = ""
        for step, place in zip(steps, places, strict=True):
            if step.sender and step.sender != sender:
                lines.append(cut(_INDENT + step.sender, chars))
            sender = step.sender or sender
            start = f"{2 * _INDENT}{place:<{place_width}}" if step.sender else _INDENT
            call = _fit_call(abbreviated(step.text), abbreviated(step.outcome), chars - len(start), columns)
            lines.append(start + call)
        return [*map(printable, lines)]


def _short_file_names(paths: Sequence[str]) -> dict[str, str]:
    """Map each path to its file name. A path stays whole if another path has the same file name."""
    names = {path: path.rpartition("/")[2] for path in paths}
    counts = Counter(names.values())
    return {path: name if counts[name] == 1 else path for path, name in names.items()}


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
    assigned_end = 0
    if assignment := _differing_assignment(text, columns):
        if assignment.start() > kept + len("SET ..., "):
            text = f"{text[:kept]}... {text[assignment.start() :]}"
        assigned_end = kept = text.index(assignment[0]) + len(assignment[0])

    share = chars // 2 if outcome.startswith("ERROR") else chars // 4
    ending_chars = max(chars - len(text), min(share, chars - kept - len("...")), _MIN_OUTCOME_CHARS)
    ending = cut(ending, ending_chars, head=ending_chars)
    text_chars = chars - len(ending)
    if assigned_end:
        text_chars = max(text_chars, assigned_end + len("..."))
    return cut(text, text_chars, head=kept) + ending


def _differing_assignment(text: str, columns: Sequence[str]) -> re.Match[str] | None:
    """Find where an UPDATE first sets one of these columns."""
    if not text.upper().startswith("UPDATE "):
        return None
    assignments = _ASSIGNMENT.finditer(text.partition(" WHERE ")[0])
    return next((found for found in assignments if found["column"] in columns), None)
