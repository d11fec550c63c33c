"""A *finding* is a group of failed trials with the same cause. Only its first trial is confirmed and reported.

Grouping rests on a guess, so a finding keeps the exact differences and the lines to fix of all its trials.
"""

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Final

from simharness.search.coverage.fault_coverage import counted
from simharness.search.failures import Failure
from simharness.search.trial_cause import Anomaly, Cause
from simharness.simulator.process_formats.consistency import Difference
from simharness.simulator.process_formats.origins import CodeLine
from simharness.simulator.scenario.scenario import trial_of

_ORDER_OF_ANOMALIES: Final = (
    Anomaly.LOST_UPDATE,
    Anomaly.CHECK_THEN_INSERT,
    Anomaly.STALE_READ,
    Anomaly.PARTIAL_WRITE,
    None,
    Anomaly.DEADLOCK,
)
"""The order in a report. It must contain every `Anomaly`. None stands for a cause that fits no pattern."""


@dataclass
class Finding:
    """The failed trials with one cause."""

    first: Failure
    """The trial that has shown it first. It has a `cause`."""
    trials: int = 0
    differences: dict[Difference, None] = field(default_factory=dict)
    lines_to_fix: dict[CodeLine, None] = field(default_factory=dict)

    @property
    def cause(self) -> Cause:
        """The cause of the first trial."""
        assert self.first.cause is not None
        return self.first.cause

    def add(self, failure: Failure) -> None:
        """Count a failed trial. One that only repeats known differences has no `cause`."""
        self.trials += 1
        self.differences.update(dict.fromkeys(failure.differences))
        if failure.cause and failure.cause.line_to_fix:
            self.lines_to_fix[failure.cause.line_to_fix] = None

    def has_cause_of(self, failure: Failure) -> bool:
        """Tell whether a trial belongs to this finding."""
        return _group_key(failure) == _group_key(self.first)

    @property
    def extent(self) -> str:
        """Say how much of the check shows it, as in `8 trials, 4 pairs of requests`."""
        groups = len({difference.requests for difference in self.differences})
        requests = f"{counted(groups, 'pair')} of requests" if _is_race(self.first) else counted(groups, "request")
        return f"{counted(self.trials, 'trial')}, {requests}"

    @property
    def rank(self) -> tuple[bool, bool, int]:
        """The key for the order of a report: overwritten data first, and the leftovers of retries last."""
        inconsistency = self.first.inconsistency
        rows = inconsistency.serial[0].rows if inconsistency and inconsistency.serial else []
        is_leftover = not _is_race(self.first) and bool(rows) and all(row.expected is None for row in rows)
        return is_leftover, inconsistency is None, _ORDER_OF_ANOMALIES.index(self.cause.anomaly)


def _is_race(failure: Failure) -> bool:
    trial = trial_of(failure.scenario)
    return trial is not None and trial.is_race


def _group_key(failure: Failure) -> Hashable:
    """Group by anomaly, table and request. Without a name, only trials with the same symptoms are grouped."""
    assert failure.cause is not None
    cause = failure.cause
    if cause.anomaly is Anomaly.STALE_READ:
        # Many reads of one table go stale harmlessly, and would hide the one read that matters.
        return cause.anomaly, cause.table, cause.line_to_fix
    if cause.anomaly is not None and cause.table:
        return cause.anomaly, cause.table, cause.request
    errors = frozenset(difference.subject for difference in failure.differences if difference.is_error)
    if failure.inconsistency is None:
        return _is_race(failure), errors
    if failure.inconsistency.serial:
        # Unlike the exact differences, these subjects do not count the rows.
        wrong_rows = failure.inconsistency.serial[0].rows
        return _is_race(failure), errors, frozenset(subject for row in wrong_rows for subject in row.subjects)
    return frozenset(failure.differences)  # `status 500` says nothing about other requests
