"""Lays out the text report of a failure, either in full or for one screen.

Between its headline and its ending, a report has up to four sections: the evidence (such as a
traceback), the steps, the faults, and the history of what led to the failure. A plugin's `CustomReport`
replaces the last three, and opens with its cause. If the history has sections, they replace the faults.

Truncating the full report would lose the history, which shows the cause. So the brief report gives
each section an equal share of the screen, and a section that needs less leaves the rest to the others.
The evidence may take more: up to half of the screen. The steps are never cut, even if the report then needs a second screen.
"""

from collections.abc import Sequence
from typing import Final

from simharness.report.failure_text import brief_ending, describe, evidence_lines
from simharness.report.printed_steps import printed_steps
from simharness.report.story.failure_history import (
    History,
    HistoryRow,
    Section,
    fault_lines,
    history_lines,
    most_relevant,
    repeats_faults,
    section_lines,
)
from simharness.report.story.run_story import story_class
from simharness.report.story.short_text import COLUMNS, clipped, cut, height, short_tracebacks, without_library_frames
from simharness.search.failure_paths import scenario_path
from simharness.search.failures import Failure, with_replayed_steps
from simharness.search.session_options import Session
from simharness.support.safe_repr import without_controls

ROWS: Final = 32
"""A screen has 40 rows. The summary, pytest's last lines and the prompt take the others."""
_MIN_SHARE: Final = 5
"""A section may always take this many rows, even if the report then exceeds `ROWS`."""
_MIN_EVIDENCE_SHARE: Final = ROWS // 2
"""The error itself says most, so the other sections must not crowd it out."""
_CAUSES: Final = "what led to it:"


def full_report(
    failure: Failure, session: Session, history: History | None, *, has_page: bool, may_run: bool = True
) -> str:
    """Return the report without a limit on its length. The flags are as in `describe`."""
    cause = []
    rows: list[HistoryRow] = []
    if custom := story_class(failure.scenario).custom_report(failure, history):
        cause = custom.cause_lines()
        story = _indented(custom.detail_lines(is_brief=False))
    else:
        story = _remarks(history) + _faults(failure, history, is_brief=False)
        for section in (*_context_sections(history), *_examined_sections(history)):
            story += _indented(section_lines(section))
        causes = _causes(failure, history)
        rows += causes.rows
        story += _titled(_CAUSES, history_lines(causes))
    return describe(failure, session, story, rows=rows, cause=cause, has_page=has_page, may_run=may_run)


def brief_report(failure: Failure, session: Session, history: History | None, *, has_page: bool) -> str:
    """Return the report for one screen."""
    failure = with_replayed_steps(failure)
    opening = [cut(failure.headline, 5 * COLUMNS)]
    ending = brief_ending(failure, session, has_page=has_page)
    if custom := story_class(failure.scenario).custom_report(failure, history):
        details = _indented(custom.detail_lines(is_brief=True))
        room = ROWS - height(opening + details + ending)
        tracebacks = short_tracebacks(evidence_lines(failure), max(room - height(custom.cause_lines(room)), _MIN_SHARE))
        opening = custom.cause_lines(room - height(tracebacks)) + opening
        body = tracebacks + details
    else:
        opening += _remarks(history)
        context = _context_sections(history)
        causes = _causes(failure, history)
        if context:  # the screen has no room to list the faults twice
            causes = causes._replace(rows=[row for row in causes.rows if row.style != "fault"])
        if examined := [section for section in _examined_sections(history) if section.rows]:
            # They say more than the last few messages. A comparison of the logs also replaces the guess at them.
            is_compared = history is not None and history.examination.passing is not None
            context = [section for section in context if not (section.is_sample and is_compared)]
            context += map(_sample_of, examined)
            causes = History() if history and history.sections else causes
        steps = printed_steps(failure, scenario_path(failure, session))
        faults = _faults(failure, history, is_brief=True)
        body = _fit_sections(failure, steps, faults, context, causes, ROWS - height(opening + ending))
    return without_controls("\n".join([*opening, *body, *ending]))


def _indented(lines: Sequence[str]) -> list[str]:
    return [f"  {line}" for line in lines]


def _fit_sections(
    failure: Failure, steps: list[str], faults: list[str], context: Sequence[Section], history: History, room: int
) -> list[str]:
    """Clip each section but the steps to its share of `room` rows, and fill the remaining rows with the history."""
    heights = [height(section) for section in (steps, faults, _brief_history(history))]
    heights += [height(section_lines(section, ROWS)) for section in context]

    def evidence_beside(shown: History) -> list[str]:
        lines = without_library_frames(evidence_lines(failure, shown.rows))
        return clipped(lines, max(_largest_share([height(lines), *heights], room), _MIN_EVIDENCE_SHARE))

    room_left = room - height(evidence_beside(history))
    share = _largest_share(heights, room_left)
    lines = clipped(faults, share)
    for section in context:
        lines += _indented(section_lines(section, share))
    history_room = max(room_left - min(height(steps), share) - height(lines), _MIN_SHARE) - 1  # without the title
    history = most_relevant(history, history_room)
    return [*evidence_beside(history), *steps, *lines, *_brief_history(history)]


def _largest_share(heights: Sequence[int], room: int) -> int:
    """Return the largest limit per section with which sections of these heights fit into `room` rows."""
    for share in reversed(range(_MIN_SHARE, ROWS)):
        if sum(min(section_height, share) for section_height in heights) <= room:
            return share
    return _MIN_SHARE


def _brief_history(history: History) -> list[str]:
    return _titled(_CAUSES, history_lines(history, is_brief=True))


def _context_sections(history: History | None) -> Sequence[Section]:
    return () if history is None else history.sections


def _examined_sections(history: History | None) -> Sequence[Section]:
    return () if history is None else history.examination.sections


def _sample_of(section: Section) -> Section:
    rows = sorted(section.rows, key=lambda row: row.rank)[:_MIN_SHARE]
    return Section(f"a few {section.title}", rows, is_sample=True)


def _remarks(history: History | None) -> list[str]:
    return [] if history is None else _indented(history.examination.remarks)


def _faults(failure: Failure, history: History | None, *, is_brief: bool) -> list[str]:
    # Without a test function, faults appear among the steps.
    if history is None or history.sections or failure.scenario.test is None:
        return []
    return _titled("faults:", fault_lines(history, is_brief=is_brief) or ["none"])


def _causes(failure: Failure, history: History | None) -> History:
    """Return the history, or an empty one if it adds nothing to the rest of the report."""
    if history is None or failure.is_explained or (failure.scenario.test and repeats_faults(history)):
        return History()
    return history


def _titled(title: str, lines: Sequence[str]) -> list[str]:
    return [f"  {title}", *(f"    {line}" for line in lines)] if lines else []
