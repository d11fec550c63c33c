"""Decide whether the outcome of a trial is also possible without concurrency and faults.

A *trial* is either a *race* of two requests, or one request that the client retries after a fault.
A *serial run* sends the same requests one at a time. The trial must leave the same *state* (the
changed rows of each table) as some serial run. In a race, `answers.py` also checks the HTTP answers.

A *subject* names a difference without the wrong values, such as `orders.total`. Users can *accept* a
subject, so that it no longer fails the trial (`accepted_file.py`).
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from simharness.consistency.answers import Answers, SerialAnswers, response_row
from simharness.consistency.differences import differences
from simharness.consistency.formats import Inconsistency, RowDifference, SerialResult
from simharness.consistency.masks import Noise
from simharness.consistency.observation import StateRead, UnhandledError
from simharness.consistency.script import HttpAnswer, is_success
from simharness.consistency.states import without_ignored
from simharness.processes.shared.table_changes import State, TableChanges
from simharness.services.shared.service_table import TrialFault

_MAX_ROWS: Final = 20
"""A finding lists this many rows for each serial order."""
_TIME_TOLERANCE_SECONDS: Final = 120
"""Masked times may differ by this much, plus the duration of the longer run."""


class Allowed(NamedTuple):
    """The state after some requests of a trial, one after the other."""

    order: tuple[int, ...]
    """Indices into `Oracle.names`. Empty for the initial state, and `(0, 0)` for a request with one retry."""
    state: State
    after_ms: int = 0
    """How long the serial run had taken when it read the state."""
    answers: Sequence[HttpAnswer] = ()
    """For a race, the answer that each request of `order` got in the serial run."""

    def has_successes_of(self, race: Answers, form: Callable[[HttpAnswer], object]) -> bool:
        """Tell whether each request that succeeded in a race got the same answer here, as compared by `form`."""
        for index, serial_answer in zip(self.order, self.answers, strict=True):
            race_answer = race[index]
            if is_success(race_answer.status) and form(race_answer) != form(serial_answer):
                return False
        return True


class Verdict(NamedTuple):
    """The judgement of one read of the state."""

    inconsistency: Inconsistency | None
    """None if the read has no differences, or only accepted ones."""
    accepted: list[str]
    """The entries of `Oracle.accepted` that were needed."""


class Cell(NamedTuple):
    """One value of a table, as a report shows it."""

    table: str
    column: str
    text: str


class _StateSubject(NamedTuple):
    """The two forms of the subject of a state difference."""

    table: str
    name: str
    """The form in signatures and in `RowDifference.subjects`, such as `extra rows in orders`."""
    exact: str
    """The form that a user accepts. It says how many rows differ, and which: `extra rows in orders (2) where total = 5`."""


@dataclass(kw_only=True)
class Oracle:
    """The states, answers and errors that the serial runs allow in one trial.

    `serial_results.oracle_of` fills in the fields, which do not change afterwards. `TrialConductor`
    then calls `judge` for each read of the state.
    """

    title: str
    """Begins the signature of each finding, such as `POST /pay twice`."""
    names: list[str]
    """The trial's requests, in the order in which it sends them."""
    fault: TrialFault | None = None
    ignore: Sequence[str] = ()
    """The user's patterns for the tables and columns that are not compared."""
    accepted: Sequence[str] = ()
    """The exact subjects of the differences that do not fail the trial."""
    response_tables: Mapping[int, str] = field(default_factory=dict)
    """For each request whose response is compared, by its index: the name of the table that holds the response."""
    allowed: list[Allowed] = field(default_factory=list)
    """Must include a state after all requests in `names`, since only that fits every combination of answers."""
    masks: dict[Noise, None] = field(default_factory=dict)
    """An ordered set that says which values vary between serial runs, such as ids and times."""
    stable_cells: set[Cell] = field(default_factory=set)
    """The values that do not depend on the seed. Only those can name a row in a file of accepted findings."""
    answers: SerialAnswers | None = None
    """None unless the trial is a race."""

    # `judge` does not use the remaining fields. `TrialConductor` checks errors and retries against them.
    errors: list[UnhandledError] = field(default_factory=list)
    """The unhandled errors that also occur in a serial run, and so do not fail the trial."""
    accepted_errors: Sequence[str] = ()
    """The subjects of the errors that the user has accepted."""
    serves_retries: bool = False
    """Whether a repeat of the only request gets an answer below 500 without a fault. Then the last retry must get one too."""

    def with_responses(self, state: State, answers: Mapping[int, HttpAnswer]) -> State:
        """Return a state with the bodies that are compared. `answers` is keyed by the index of the request."""
        rows_by_table: dict[str, list[dict[str, object]]] = {}
        for index, answer in answers.items():
            if index in self.response_tables and is_success(answer.status):
                rows_by_table.setdefault(self.response_tables[index], []).append(response_row(answer))
        responses = {table: TableChanges(added=rows, is_response=True) for table, rows in rows_by_table.items()}
        return state | without_ignored(responses, self.ignore)

    def judge(self, read: StateRead, *, explained_failures: int = 0) -> Verdict:
        """Compare one read of a trial with the serial runs.

        `explained_failures` is the number of failed answers that are due to unhandled errors, which are judged by themselves.
        """
        results = self._compare_states(read)
        assert results, "`allowed` lacks a state after all requests"
        closest = results[0]
        answer_differences = self.answers.differences(read.answers, explained_failures) if self.answers else []

        exact_subjects = [subject.exact for subject in self._subjects_of(closest)]
        exact_subjects += [difference.subject for difference in answer_differences]
        accepted = [subject for subject in exact_subjects if subject in self.accepted]
        unaccepted = [subject for subject in exact_subjects if subject not in self.accepted]
        if not unaccepted:
            return Verdict(None, accepted)

        wrong_state = self._unaccepted_subjects(closest)
        wrong_answers = [difference for difference in answer_differences if difference.subject in unaccepted]
        # Tables say more than statuses, and statuses more than bodies. All usually have the same cause.
        if wrong_answers and not self._in_tables(wrong_state):
            summary = wrong_answers[0].subject
            wrong_state = []
        else:
            summary = ", ".join(dict.fromkeys(subject.name for subject in self._in_tables(wrong_state) or wrong_state))
        inconsistency = Inconsistency(
            requests=self.names,
            statuses=read.statuses,
            fault=self.fault,
            serial=self._for_report(results) if wrong_state else [],
            answers=wrong_answers[0] if wrong_answers else None,
            differences=unaccepted,
            accepted=accepted,
            signature=f"{self.title}: {summary}",
        )
        return Verdict(inconsistency, accepted)

    def _compare_states(self, read: StateRead) -> list[SerialResult]:
        """Compare a read with each state that its answers allow, and put the closest match first."""
        results = []
        for allowed in self._allowed_by_answers(read):
            # Only the bodies of two successes are comparable. `SerialAnswers` judges the statuses.
            serial_answers = {
                index: answer
                for index, answer in zip(allowed.order, allowed.answers, strict=False)
                if is_success(answer.status) and is_success(read.answers[index].status)
            }
            actual = self.with_responses(read.state, {index: read.answers[index] for index in serial_answers})
            expected = self.with_responses(allowed.state, serial_answers)
            tolerance_seconds = _TIME_TOLERANCE_SECONDS + max(read.after_ms, allowed.after_ms) // 1_000
            rows = differences(actual, expected, self.masks, tolerance_seconds)
            results.append(SerialResult(order=list(allowed.order), rows=rows))
        return sorted(results, key=self._distance)

    def _distance(self, result: SerialResult) -> tuple[int, int, int]:
        """Return a sort key that counts the differences in tables before those in bodies."""
        subjects = self._unaccepted_subjects(result)
        names = {subject.name for subject in subjects}
        return len({subject.name for subject in self._in_tables(subjects)}), len(names), len(result.rows)

    def _in_tables(self, subjects: Sequence[_StateSubject]) -> list[_StateSubject]:
        return [subject for subject in subjects if subject.table not in self.response_tables.values()]

    def _allowed_by_answers(self, read: StateRead) -> list[Allowed]:
        """Return the serial results that a client can expect after these answers."""
        is_race = len(self.names) > 1
        if not is_race:
            return [allowed for allowed in self.allowed if _fits_attempts(allowed.order, read.statuses)]

        candidates = [allowed for allowed in self.allowed if _fits_race(allowed.order, read.statuses)]
        # A client that is told it has the last seat must have it, so a serial run in which that client loses
        # does not count. If no run has the answers of the race, `SerialAnswers.differences` judges them.
        forms = self.answers.answer_forms() if self.answers else []
        for form in forms:
            if matching := [allowed for allowed in candidates if allowed.has_successes_of(read.answers, form)]:
                candidates = matching
        return candidates

    def _for_report(self, results: Sequence[SerialResult]) -> list[SerialResult]:
        """Keep the closest result of each order, without the rows that are accepted."""
        by_order: dict[tuple[int, ...], SerialResult] = {}
        for result in results:
            unaccepted_names = {subject.name for subject in self._unaccepted_subjects(result)}
            rows = [row for row in result.rows if unaccepted_names.intersection(row.subjects)]
            by_order.setdefault(tuple(result.order), SerialResult(order=result.order, rows=rows[:_MAX_ROWS]))
        return list(by_order.values())

    def _unaccepted_subjects(self, result: SerialResult) -> list[_StateSubject]:
        return [subject for subject in self._subjects_of(result) if subject.exact not in self.accepted]

    def _subjects_of(self, result: SerialResult) -> list[_StateSubject]:
        """Return the distinct subjects of the differing rows."""
        row_counts = Counter[tuple[str, str, str]]()
        for row in result.rows:
            actual_count, expected_count = row.counts
            is_extra_or_missing = row.actual is None or row.expected is None
            count = abs(actual_count - expected_count) if is_extra_or_missing else 1
            for name in row.subjects:
                row_counts[row.table, name, self._where(row)] += count
        subjects = []
        for (table, name, where), count in row_counts.items():
            counted_name = f"{name} ({count})" if count > 1 else name
            subjects.append(_StateSubject(table, name, exact=counted_name + where))
        return subjects

    def _where(self, row: RowDifference) -> str:
        """Say which row differs: by its primary key if no seed changes that, and otherwise by all such values."""
        stable = {name: text for name, text in row.unmasked.items() if Cell(row.table, name, text) in self.stable_cells}
        if row.key and row.key.keys() <= stable.keys():
            stable = row.key
        conditions = [f"{name} = {text}" for name, text in sorted(stable.items())]
        return f" where {' and '.join(conditions)}" if conditions else ""


def _fits_race(order: tuple[int, ...], statuses: Sequence[int]) -> bool:
    """Tell whether a race may have had the effect of `order`. Every successful request must have taken effect."""
    return all(index in order for index, status in enumerate(statuses) if is_success(status))


def _fits_attempts(order: tuple[int, ...], statuses: Sequence[int]) -> bool:
    """Tell whether a single request may have had the effect of `order`, given the status of each attempt."""
    effect_count = len(order)
    attempt_count = len(statuses)
    if attempt_count > 1:  # a retried request must take effect, but POST does not promise idempotence
        return 1 <= effect_count <= attempt_count
    if effect_count == 0:
        return not is_success(statuses[0])
    return effect_count == 1
