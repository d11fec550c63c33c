"""Lays out the report of a failure, in full or for one screen (ruling V28).

The short report shares its rows among the evidence, the steps, the faults and the history. A part that needs less than its
share leaves the rest to the others. Cutting the full report at its end would lose the history, which shows the cause.
"""

from collections.abc import Sequence
from typing import Final

from simharness.report.story.failure_history import History, fault_lines, history_lines, most_relevant, repeats_faults
from simharness.report.story.short_text import COLUMNS, clipped, cut, height, short_tracebacks, without_library_frames
from simharness.report.story.trial_report import TrialReport
from simharness.search.failure_text import brief_ending, explanation
from simharness.search.failures import Failure
from simharness.search.session_options import Session
from simharness.simulator.scenario.scenario import trial_of
from simharness.support.safe_repr import without_controls

ROWS: Final = 32
"""A screen has 40 rows. The summary, pytest's last lines and the prompt take the others."""
_MIN_SHARE: Final = 5
_CAUSES: Final = "what led to it:"


def full_history(failure: Failure, history: History | None) -> list[str]:
    """Return the faults and what led to a failure, for the full report."""
    if trial := _trial(failure, history):
        return [f"  {line}" for line in trial.lines()]
    return _faults(failure, history, is_brief=False) + _titled(_CAUSES, history_lines(_causes(failure, history)))


def brief_report(failure: Failure, session: Session, history: History | None, *, has_page: bool) -> str:
    """Return the report for one screen."""
    headline, ending = cut(failure.headline, 3 * COLUMNS), brief_ending(failure, session, has_page=has_page)
    evidence, steps = explanation(failure, session)
    if trial := _trial(failure, history):
        share = max(ROWS - height([headline, *trial.lines(0), *ending]), _MIN_SHARE)
        start = [headline, *short_tracebacks(evidence, share)]
        body = [f"  {line}" for line in trial.lines(ROWS - height([*start, *ending]))]
        return without_controls("\n".join([*start, *body, *ending]))
    parts = [without_library_frames(evidence), steps, _faults(failure, history, is_brief=True)]
    causes = _causes(failure, history)
    needs = [*map(height, parts), height(_titled(_CAUSES, history_lines(causes, is_brief=True)))]
    room = ROWS - height([headline, *ending])
    fitting = [share for share in range(_MIN_SHARE, ROWS) if sum(min(need, share) for need in needs) <= room]
    body = [line for part in parts for line in clipped(part, max(fitting, default=_MIN_SHARE))]
    causes = most_relevant(causes, max(room - height(body), _MIN_SHARE) - 1)
    lines = [headline, *body, *_titled(_CAUSES, history_lines(causes, is_brief=True)), *ending]
    return without_controls("\n".join(lines))


def _trial(failure: Failure, history: History | None) -> TrialReport | None:
    """Return the report of a trial. Without a history, it has no statements."""
    if history is not None:
        return history.trial
    trial = trial_of(failure.scenario)
    return TrialReport(trial, failure.inconsistency) if trial else None


def _faults(failure: Failure, history: History | None, *, is_brief: bool) -> list[str]:
    if history is None or failure.scenario.test is None:  # other properties show their faults as steps
        return []
    return _titled("faults:", fault_lines(history, is_brief=is_brief) or ["none"])


def _causes(failure: Failure, history: History | None) -> History:
    """Return the history, or an empty one if it adds nothing to the rest of the report."""
    if history is None or failure.is_explained or (failure.scenario.test and repeats_faults(history)):
        return History()
    return history


def _titled(title: str, lines: Sequence[str]) -> list[str]:
    return [f"  {title}", *(f"    {line}" for line in lines)] if lines else []
