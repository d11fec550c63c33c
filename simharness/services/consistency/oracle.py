"""Judge a trial by the results of its serial runs. `serial_results.py` collects those results."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from simharness.processes.shared.table_changes import State, TableChanges
from simharness.services.consistency.answers import SerialAnswers, response_row
from simharness.services.consistency.differences import differences
from simharness.services.consistency.masks import Noise
from simharness.services.consistency.observation import StateRead, UnhandledError
from simharness.services.consistency.states import without_ignored
from simharness.services.shared.consistency_script import is_success
from simharness.simulator.process_formats.consistency import Inconsistency, SerialResult, TrialFault

_MAX_ROWS: Final = 20
"""A finding lists this many rows for each serial order."""
_TIME_TOLERANCE_SECONDS: Final = 120
"""Masked times may differ by this much, plus the duration of the longer run."""


class Allowed(NamedTuple):
    """The state after some requests of a trial, one after the other."""

    order: tuple[int, ...]
    """Indices into `Oracle.names`. Empty for the initial state."""
    state: State
    after_ms: int = 0
    """How long the serial run had taken when it read the state."""


class Verdict(NamedTuple):
    """The judgement of one read of the state."""

    inconsistency: Inconsistency | None
    accepted: list[str]
    """The entries of `Oracle.accepted` that were needed."""


@dataclass(kw_only=True)
class Oracle:
    """The states, answers and errors that the serial runs allow in one trial."""

    title: str
    names: list[str]
    """The trial's requests, in the order in which it sends them."""
    fault: TrialFault | None = None
    ignore: Sequence[str] = ()
    accepted: Sequence[str] = ()
    """The subjects of the differences that do not fail the trial."""
    accepted_errors: Sequence[str] = ()
    response_tables: Mapping[int, str] = field(default_factory=dict)
    """For each request whose response is compared, by its index: the name of the table that holds the response."""
    allowed: list[Allowed] = field(default_factory=list)
    masks: dict[Noise, None] = field(default_factory=dict)
    errors: list[UnhandledError] = field(default_factory=list)
    answers: SerialAnswers | None = None
    """None unless the trial is a race."""
    serves_retries: bool = False
    """Whether a repeat of the only request gets an answer below 500 without a fault. Then the last retry must get one too."""

    def compared_state(self, read: StateRead, order: Sequence[int]) -> State:
        """Return the state of a read, with the compared responses. `order` has the index of each answered request."""
        rows_by_table: dict[str, list[dict[str, object]]] = {}
        for index, answer in zip(order, read.answers, strict=False):
            if index in self.response_tables and is_success(answer.status):
                rows_by_table.setdefault(self.response_tables[index], []).append(response_row(answer))
        responses = {table: TableChanges(added=rows) for table, rows in rows_by_table.items()}
        return read.state | without_ignored(responses, self.ignore)

    def judge(self, read: StateRead, *, explained_failures: int = 0) -> Verdict:
        """Compare one read of a trial with the serial runs.

        `explained_failures` is the number of failed answers that are due to unhandled errors, which are judged by themselves.
        """
        results = self._compare_states(read)
        state_subjects = list(_exact_subjects(results[0]).values())
        answers = self.answers.differences(read.answers, explained_failures) if self.answers else []
        answer_subjects = [difference.subject for difference in answers]
        accepted = [subject for subject in state_subjects + answer_subjects if subject in self.accepted]
        wrong_state = self._new_in(results[0])
        wrong_answers = self._new(answer_subjects)
        if not (wrong_state or wrong_answers):
            return Verdict(None, accepted)
        inconsistency = Inconsistency(
            requests=self.names,
            statuses=read.statuses,
            fault=self.fault,
            serial=self._for_report(results) if wrong_state else [],
            answers=next((difference for difference in answers if difference.subject in wrong_answers), None),
            differences=self._new(state_subjects) + wrong_answers,
            accepted=accepted,
            # A wrong state says more than the answers, and usually has the same cause.
            signature=f"{self.title}: {', '.join(wrong_state or wrong_answers[:1])}",
        )
        return Verdict(inconsistency, accepted)

    def _compare_states(self, read: StateRead) -> list[SerialResult]:
        """Compare a read with each state that its answers allow, and put the closest match first."""
        state = self.compared_state(read, range(len(self.names)))
        results = []
        for allowed in self.allowed:
            if self._fits_answers(allowed.order, read.statuses):
                tolerance_seconds = _TIME_TOLERANCE_SECONDS + max(read.after_ms, allowed.after_ms) // 1_000
                rows = differences(state, allowed.state, self.masks, tolerance_seconds)
                results.append(SerialResult(order=list(allowed.order), rows=rows))
        return sorted(results, key=lambda result: (len(self._new_in(result)), len(result.rows)))

    def _fits_answers(self, order: tuple[int, ...], statuses: Sequence[int]) -> bool:
        """Tell whether a trial with these statuses may have had the effect of the requests in `order`."""
        if len(self.names) > 1:  # in a race, only a refused or failed request may have had no effect
            return all(index in order or not is_success(status) for index, status in enumerate(statuses))
        if len(statuses) > 1:  # a retried request must take effect, but POST does not promise idempotence
            return 0 < len(order) <= len(statuses)
        if not order:
            return not is_success(statuses[0])
        return len(order) == 1

    def _for_report(self, results: Sequence[SerialResult]) -> list[SerialResult]:
        """Keep the closest result of each order, without the rows that are accepted."""
        by_order: dict[tuple[int, ...], SerialResult] = {}
        for result in results:
            new_subjects = set(self._new_in(result))
            rows = [row for row in result.rows if new_subjects.intersection(row.subjects)]
            by_order.setdefault(tuple(result.order), SerialResult(order=result.order, rows=rows[:_MAX_ROWS]))
        return list(by_order.values())

    def _new(self, subjects: Sequence[str]) -> list[str]:
        """Return the subjects that are not accepted."""
        return [subject for subject in subjects if subject not in self.accepted]

    def _new_in(self, result: SerialResult) -> list[str]:
        """Return the subjects of a result's rows that are not accepted, without the numbers of rows."""
        return [subject for subject, exact in _exact_subjects(result).items() if exact not in self.accepted]


def _exact_subjects(result: SerialResult) -> dict[str, str]:
    """Map each subject of the rows to what a user must accept, such as `extra rows in orders (2)`."""
    subjects = {subject: subject for row in result.rows for subject in row.subjects}
    row_counts = Counter[str]()
    for row in result.rows:
        if row.actual is None or row.expected is None:
            (subject,) = row.subjects
            actual_count, expected_count = row.counts
            row_counts[subject] += abs(actual_count - expected_count)
    return subjects | {subject: f"{subject} ({count})" for subject, count in row_counts.items()}
