"""Compare the HTTP answers of a race with those of the serial orders.

A *race* sends two requests at once, and a *serial order* sends one after the other. An answer is a
*success* (below 400, `is_success`), a *refusal* (4xx), or a *failure* (5xx or no answer, `is_failure`).

The answers need not be equal: correct code may tell the loser of a race to try again, with a status
such as 409, 429 or 503. Only three things are wrong, whatever the tables contain:

- The race has more successes than either serial order, as when a one-time link works twice.
- A request gets a failure other than 503 that it gets in neither serial order.
- A request that only reads gets a final refusal, such as 404, that it gets in neither serial order.

The body of a success is compared as a table of the state; see `response_table`.
"""

import hashlib
import json
from collections.abc import Callable, Sequence
from http import HTTPStatus
from operator import attrgetter
from typing import Final, NamedTuple
from urllib.parse import unquote

from simharness.consistency.formats import NO_ANSWER, AnswerDifference
from simharness.consistency.masks import Mask
from simharness.consistency.script import TRY_LATER, HttpAnswer, HttpRequest, is_failure, is_success
from simharness.processes.protocols import http
from simharness.processes.shared.table_changes import TableRow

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


def is_server_error(answer: HttpAnswer) -> bool:
    """Tell whether an answer is a failure, other than a 503 that asks the client to try again."""
    return is_failure(answer.status) and answer.status != HTTPStatus.SERVICE_UNAVAILABLE


def redirects_to_login(request: HttpRequest, answer: HttpAnswer) -> bool:
    """Tell whether an answer redirects to a page that will lead back to the request, as `/login?next=/cart` does."""
    query = unquote(answer.location.partition("?")[2])
    path = http.target_of(request.data).partition("?")[0]
    return path != "/" and any(parameter.endswith(path) for parameter in query.replace("?", "&").split("&"))


def response_table(name: str) -> str:
    """Return the name of the pseudo-table that holds the response to a request."""
    return f"response to {name}"


def whole_body_mask(table: str) -> Mask:
    """Return the mask that leaves nothing of a response to compare."""
    return Mask((table, "body"))


def has_json_body(answer: HttpAnswer) -> bool:
    """Tell whether a body is JSON, and short enough to be compared value by value."""
    if len(answer.body) > _MAX_BODY_BYTES:
        return False
    try:
        json.loads(answer.body)
    except (ValueError, RecursionError):
        return False
    return True


def response_row(answer: HttpAnswer) -> TableRow:
    """Return the only row of a response's table."""
    if has_json_body(answer):
        return {"body": json.loads(answer.body)}
    if len(answer.body) > _MAX_BODY_BYTES:
        return {"body": hashlib.sha256(answer.body).hexdigest()}
    return {"body": answer.body.decode("utf-8", "backslashreplace").strip()}


class SerialAnswers(NamedTuple):
    """The answers of both serial orders of a pair.

    The request that a serial order sends first *leads*, and the other *follows*. Whichever leads,
    index 0 of each `Answers` belongs to the race's first request, and index 1 to its second.
    """

    first_leads: Answers
    second_leads: Answers
    settled: Sequence[Answers] = ()
    """The answers of each order when the follower is sent only after the leader's background work has ended."""
    readers: Sequence[int] = ()
    """The indices of the requests whose only result is their response."""
    is_repeated_delete: bool = False
    """Whether the pair is one DELETE, sent twice. That method is idempotent, so both may succeed (RFC 9110 section 9.2.2)."""
    is_follower_refused: bool = False
    """Whether, in both orders, the leader changes the state and the follower does not. Bodies are then
    compared too, because the follower may be turned down with an answer such as `200 {"ok": false}`."""

    def differences(self, actual: Answers, explained_failures: int = 0) -> list[AnswerDifference]:
        """Return each way in which the answers of a race are impossible in a serial order.

        `explained_failures` is the number of failures to leave out, because the caller attributes them to
        unhandled exceptions. It does not know which answers those caused, so it gives only a count.
        """
        subjects = self._unexplained_failures(actual, explained_failures)
        subjects += self._new_refusals_of_readers(actual)
        if self._has_too_many_successes(actual):
            subjects.append("too many successes")
        actual_texts, *serial_texts = self._texts_for_report(actual)
        return [
            AnswerDifference(subject=subject, actual=actual_texts, serial=serial_texts)
            for subject in dict.fromkeys(subjects)
        ]

    def answer_forms(self) -> list[Callable[[HttpAnswer], object]]:
        """Return the parts of an answer that can tell the winner of this race from the loser, the coarsest first."""
        forms: list[Callable[[HttpAnswer], object]] = [attrgetter("status"), answer_text]
        if self.is_follower_refused:
            forms.append(_text_with_body)
        return forms

    def _texts_for_report(self, actual: Answers) -> list[list[str]]:
        """Format the answers of the race, and then of both orders. Show the bodies only if nothing else differs."""
        rows = (actual, self.first_leads, self.second_leads)
        texts = [[answer_text(answer) for answer in answers] for answers in rows]
        actual_texts, *serial_texts = texts
        if actual_texts in serial_texts:
            return [[_text_with_body(answer)[:_MAX_SHOWN_CHARS] for answer in answers] for answers in rows]
        return texts

    @property
    def _orders(self) -> list[Answers]:
        return [self.first_leads, self.second_leads, *self.settled]

    def _unexplained_failures(self, actual: Answers, explained_count: int) -> list[str]:
        """Describe the failures that no serial order has, apart from `explained_count` of them."""
        statuses = []
        for index, answer in enumerate(actual):
            serial_statuses = [answers[index].status for answers in self._orders]
            if is_server_error(answer) and answer.status not in serial_statuses:
                statuses.append(answer.status)
        # An exception rarely explains a missing answer, so drop the server errors first.
        statuses.sort(key=lambda status: status == NO_ANSWER)
        unexplained = statuses[explained_count:]
        return ["no answer" if status == NO_ANSWER else f"status {status}" for status in unexplained]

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
        """Tell whether more requests succeed in the race than in any serial order.

        Counting statuses below 400 is not enough. A form turns a request down with 200 or another
        redirect, and some APIs say so only in the body. So this also counts *wins*: successes with
        the answer that the request gets when it leads.
        """
        if self.is_repeated_delete:
            return False
        if _count_successes(actual) > max(map(_count_successes, self._orders)):
            return True
        if self._has_too_many_wins(answer_text, actual):
            return True
        return self.is_follower_refused and self._has_too_many_wins(_text_with_body, actual)

    def _has_too_many_wins(self, text_of: Callable[[HttpAnswer], str], actual: Answers) -> bool:
        max_serial_wins = max(self._count_wins(text_of, answers) for answers in self._orders)
        return self._count_wins(text_of, actual) > max_serial_wins

    def _count_wins(self, text_of: Callable[[HttpAnswer], str], answers: Answers) -> int:
        """Count the requests that succeed with the answer that they get when they lead, as compared by `text_of`."""
        when_first = (self.first_leads[0], self.second_leads[1])
        return sum(
            is_success(answer.status) and text_of(answer) == text_of(winning)
            for answer, winning in zip(answers, when_first, strict=True)
        )


def _text_with_body(answer: HttpAnswer) -> str:
    return f"{answer_text(answer)} {answer.body.decode('utf-8', 'backslashreplace').strip()}"


def _count_successes(answers: Answers) -> int:
    return sum(is_success(answer.status) for answer in answers)
