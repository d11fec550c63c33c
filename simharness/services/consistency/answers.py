"""Compare the HTTP answers of a race with those of the serial orders.

The answers need not be equal: correct code may tell the loser of a race to try again, with a status
such as 409, 429 or 503. Only three things are wrong, whatever the tables contain:

- The race has more successes than either serial order, as when a one-time link works twice.
- A request gets a server error, or no answer, that it gets in neither serial order.
- A request that only reads is refused for good, as with 404, which it is in neither serial order.

The body of a request that only reads is compared as a table of the state; see `response_table`.
"""

import hashlib
from collections.abc import Callable, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import unquote

from simharness.processes.protocols import http
from simharness.processes.shared.table_changes import TableRow
from simharness.services.shared.consistency_script import TRY_LATER, HttpAnswer, HttpRequest, is_failure, is_success
from simharness.simulator.process_formats.consistency import NO_ANSWER, AnswerDifference

_MAX_BODY_BYTES: Final = 200_000
"""A longer body is compared by its hash."""
_MAX_SHOWN_CHARS: Final = 200

Answers = Sequence[HttpAnswer]
"""The answer to each request of a race, in the order in which the race sends them."""


def answer_text(answer: HttpAnswer) -> str:
    """Return a status with the target of a redirect, without ids. Forms often show a refusal only by that target."""
    if answer.status == NO_ANSWER:
        return "no answer"
    if answer.location and answer.status >= HTTPStatus.MULTIPLE_CHOICES:
        return f"{answer.status} to {http.without_ids(answer.location)}"
    return str(answer.status)


def redirects_to_login(request: HttpRequest, answer: HttpAnswer) -> bool:
    """Tell whether an answer redirects to a page that will lead back to the request, as `/login?next=/cart` does."""
    query = unquote(answer.location.partition("?")[2])
    path = http.target_of(request.data).partition("?")[0]
    return path != "/" and any(parameter.endswith(path) for parameter in query.replace("?", "&").split("&"))


def response_table(name: str) -> str:
    """Return the name of the pseudo-table that holds the response to a request."""
    return f"response to {name}"


def response_row(answer: HttpAnswer) -> TableRow:
    """Return the only row of a response's table."""
    if len(answer.body) > _MAX_BODY_BYTES:
        return {"body": hashlib.sha256(answer.body).hexdigest()}
    return {"body": answer.body.decode("utf-8", "backslashreplace").strip()}


class SerialAnswers(NamedTuple):
    """The answers of both serial orders of a pair. Each list is in the order of the race."""

    first_leads: Answers
    second_leads: Answers
    settled: Sequence[Answers] = ()
    """The same if the second request waits for the background work of the first."""
    readers: Sequence[int] = ()
    """The indices of the requests whose only result is their response."""
    is_repeated_delete: bool = False
    """Whether the pair is one DELETE, sent twice. That method is idempotent, so both may succeed (RFC 9110 section 9.2.2)."""
    is_follower_refused: bool = False
    """Whether in both orders only the first request changes the state. The body may then be what tells them apart."""

    def differences(self, actual: Answers, explained_failures: int = 0) -> list[AnswerDifference]:
        """Return each way in which the answers of a race are impossible in a serial order.

        Up to `explained_failures` failed answers are left out.
        """
        subjects = self._new_server_errors(actual)[explained_failures:]
        subjects += self._new_refusals_of_readers(actual)
        if self._has_too_many_successes(actual):
            subjects.append("too many successes")
        rows = (actual, self.first_leads, self.second_leads)
        texts = [[answer_text(answer) for answer in answers] for answers in rows]
        if texts[0] in texts[1:]:  # only the bodies differ
            texts = [[_text_with_body(answer)[:_MAX_SHOWN_CHARS] for answer in answers] for answers in rows]
        return [
            AnswerDifference(subject=subject, actual=texts[0], serial=texts[1:]) for subject in dict.fromkeys(subjects)
        ]

    @property
    def _orders(self) -> list[Answers]:
        return [self.first_leads, self.second_leads, *self.settled]

    def _new_server_errors(self, actual: Answers) -> list[str]:
        """Return a subject for each failed answer. Missing answers come last: an exception rarely explains those."""
        statuses = []
        for index, answer in enumerate(actual):
            serial_statuses = [answers[index].status for answers in self._orders]
            is_server_error = is_failure(answer.status) and answer.status != HTTPStatus.SERVICE_UNAVAILABLE
            if is_server_error and answer.status not in serial_statuses:
                statuses.append(answer.status)
        statuses.sort(key=lambda status: status == NO_ANSWER)
        return ["no answer" if status == NO_ANSWER else f"status {status}" for status in statuses]

    def _new_refusals_of_readers(self, actual: Answers) -> list[str]:
        """Return a subject for each reader that gets a status such as 404, which claims a state that never exists."""
        subjects = []
        for index in self.readers:
            status = actual[index].status
            is_final_refusal = not (is_success(status) or is_failure(status) or status in TRY_LATER)
            if is_final_refusal and all(answers[index].status != status for answers in self._orders):
                subjects.append(f"status {status}")
        return subjects

    def _has_too_many_successes(self, actual: Answers) -> bool:
        if self.is_repeated_delete:
            return False
        counters: list[Callable[[Answers], int]] = [_count_successes, partial(self._count_wins, answer_text)]
        if self.is_follower_refused:
            counters.append(partial(self._count_wins, _text_with_body))
        return any(count(actual) > max(map(count, self._orders)) for count in counters)

    def _count_wins(self, text_of: Callable[[HttpAnswer], str], answers: Answers) -> int:
        """Count the requests that succeed with the answer that they get when they go first.

        A status below 400 is not enough. A form reports a refusal with 200 or another redirect, and some APIs only in the body.
        """
        when_first = (self.first_leads[0], self.second_leads[1])
        return sum(
            is_success(answer.status) and text_of(answer) == text_of(winning)
            for answer, winning in zip(answers, when_first, strict=True)
        )


def _text_with_body(answer: HttpAnswer) -> str:
    return f"{answer_text(answer)} {answer.body.decode('utf-8', 'backslashreplace').strip()}"


def _count_successes(answers: Answers) -> int:
    return sum(is_success(answer.status) for answer in answers)
