"""A *finding* is a group of failed trials with the same cause. Only its first trial is confirmed and reported.

Grouping rests on a guess, so a finding keeps the exact differences of all its trials.

Each trial arrives as a `TrialFailure` with at least one entry in `differences`. Its `inconsistency` tells what is wrong:

- None: the trial has failed with errors alone.
- With an empty `serial`: the final state is allowed, but the answers are not.
- Otherwise: the final state matches no serial run. There may be errors and wrong answers too.

A failure has no `cause` if earlier findings already have all its differences, because
`DistinctFindings.examined` then skips the diagnosis. Such a trial can join a finding, but cannot start one.
"""

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from simharness.consistency.findings.trial_cause import Anomaly, Cause
from simharness.consistency.findings.trial_failure import TrialFailure
from simharness.consistency.formats import Difference, RowDifference
from simharness.services.shared.service_table import trial_of
from simharness.support.safe_repr import counted

_ORDER_OF_ANOMALIES: Final = (
    Anomaly.LOST_UPDATE,
    Anomaly.CHECK_THEN_INSERT,
    Anomaly.PARTIAL_WRITE,
    None,
    Anomaly.DEADLOCK,
)
"""The order in a report. It must contain every `Anomaly`. None stands for a cause that fits no pattern."""


@dataclass
class Finding:
    """The failed trials with one cause."""

    first: TrialFailure
    """The trial that has shown it first. It has a `cause`."""
    trials: int = 0
    differences: dict[Difference, None] = field(default_factory=dict)

    @property
    def cause(self) -> Cause:
        """The cause of the first trial."""
        assert self.first.cause is not None
        return self.first.cause

    def add(self, failure: TrialFailure) -> None:
        """Count a failed trial. One that only repeats known differences has no `cause`."""
        self.trials += 1
        self.differences.update(dict.fromkeys(failure.differences))

    def has_cause_of(self, failure: TrialFailure) -> bool:
        """Tell whether a trial belongs to this finding. The trial must have a `cause`."""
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
        rows = _wrong_rows(self.first)
        has_only_extra_rows = bool(rows) and all(row.expected is None for row in rows)
        is_leftover = not _is_race(self.first) and has_only_extra_rows
        has_only_errors = self.first.inconsistency is None
        return is_leftover, has_only_errors, _ORDER_OF_ANOMALIES.index(self.cause.anomaly)


def _is_race(failure: TrialFailure) -> bool:
    trial = trial_of(failure.scenario)
    return trial is not None and trial.is_race


def _wrong_rows(failure: TrialFailure) -> list[RowDifference]:
    """Return the rows in which a trial differs from the closest serial run, if its final state is wrong."""
    if failure.inconsistency is None or not failure.inconsistency.has_wrong_state:
        return []
    closest_run = failure.inconsistency.serial[0]
    return closest_run.rows


class _GroupKey(NamedTuple):
    """Two trials belong to one finding if the same rule applies to both, and gives the same values."""

    rule: Literal["named_race", "only_errors", "wrong_answers", "race", "fault"]
    values: Hashable


def _group_key(failure: TrialFailure) -> _GroupKey:
    """Group races by their tables, because one bug shows in many pairs of requests. Group faults by their request."""
    assert failure.cause is not None
    cause = failure.cause
    if cause.anomaly is not None and _is_race(failure):
        return _GroupKey("named_race", (cause.anomaly, cause.tables))
    errors = frozenset(difference.subject for difference in failure.differences if difference.is_error)
    if failure.inconsistency is None:
        return _GroupKey("only_errors", (_is_race(failure), errors))
    if not failure.inconsistency.has_wrong_state:
        # A whole `Difference` includes its requests. A subject such as `status 500` says nothing about other requests.
        return _GroupKey("wrong_answers", frozenset(failure.differences))
    if _is_race(failure):
        # A diagnosis that was disturbed has no tables.
        return _GroupKey("race", (errors, cause.tables or cause.title))
    # Each fault point of a handler without a transaction leaves other tables wrong.
    return _GroupKey("fault", (errors, cause.anomaly, failure.differences[0].requests))
