"""The saved form of a consistency check's findings.

A test sends HTTP requests inside a `world.check_consistency` block. Each *trial* then replays two
of the requests concurrently, or one request under a fault. The resulting state and answers must be
possible in a *serial run*, which sends the requests one at a time without faults. Otherwise the
trial reports an `Inconsistency`.

The table of a trial is in `services/shared/service_table.py`. Field names here are part of the file formats.
"""

from typing import Final

import msgspec

from simharness.services.shared.service_table import TrialFault

ACCEPTED_ERROR: Final = "accepted_error"
"""The field of an event that stands in for an accepted error. It holds the error's `Difference.subject`."""
NO_ANSWER: Final = 0
"""Stands in for the HTTP status of a request that got no response."""


class Difference(msgspec.Struct, frozen=True):
    """One exact way in which trials fail, without its values. This is what a user can accept."""

    requests: str
    """The `title` of the trials."""
    subject: str
    """What differs, such as `orders.total` or `too many successes`. For an error, its class and its source line."""
    is_error: bool = False

    def __str__(self) -> str:
        """Return a line such as `POST /pay twice: orders.total`."""
        return f"{self.requests}: {self.subject}"


class RowDifference(msgspec.Struct, frozen=True, kw_only=True):
    """A row that differs between a trial (`actual`) and a serial run (`expected`).

    Both sides map each differing column, or JSON path such as `data.credit`, to a formatted value.
    If one side lacks the row, that side is None, and the other has every column that is compared.
    """

    table: str
    key: dict[str, str]
    """The primary key, or empty if the table has none."""
    actual: dict[str, str] | None
    expected: dict[str, str] | None
    unmasked: dict[str, str] = {}
    """The columns that neither differ nor are masked. They say which row this is."""
    counts: tuple[int, int] = (1, 1)
    """If one side is None: how many such rows the trial and the serial run have, among those that either has changed."""

    @property
    def subjects(self) -> list[str]:
        """What differs, without the values, such as `orders.total` or `extra rows in orders`."""
        if self.actual is None:
            return [f"missing rows in {self.table}"]
        if self.expected is None:
            return [f"extra rows in {self.table}"]
        return [f"{self.table}.{column}" for column in self.actual]


class SerialResult(msgspec.Struct, frozen=True, kw_only=True):
    """The differences between a trial and one serial run."""

    order: list[int]
    """The serial run's requests, as indices into `Inconsistency.requests`. Empty for the initial state."""
    rows: list[RowDifference]


class AnswerDifference(msgspec.Struct, frozen=True, kw_only=True):
    """Answers to a race that no serial order gives. Each answer is a status, with the target of a redirect."""

    subject: str
    """What is wrong, such as `too many successes` or `status 500`."""
    actual: list[str]
    """The answer to each of `Inconsistency.requests`."""
    serial: list[list[str]]
    """The same if the first request goes first, and if the second request goes first."""


class Inconsistency(msgspec.Struct, frozen=True, kw_only=True):
    """A trial's final state or answers, which no serial run of the same requests produces."""

    requests: list[str]
    """The names of the requests, in the order in which they were sent."""
    statuses: list[int]
    """The HTTP status of each request or, for a single request, of each attempt."""
    fault: TrialFault | None
    serial: list[SerialResult]
    """The comparisons with the serial runs, closest match first. Empty if the state is allowed."""
    answers: AnswerDifference | None = None
    differences: list[str]
    """The subjects that a user would have to accept, to allow the closest match and the answers."""
    accepted: list[str] = []
    """The further subjects that the trial accepts."""
    signature: str
    """Identifies the finding, so that duplicates can be recognised."""

    @property
    def has_wrong_state(self) -> bool:
        """Whether the final state matches no serial run. If False, only `answers` is wrong."""
        return bool(self.serial)

    @property
    def headline(self) -> str:
        """A one-sentence summary of the requests and their responses."""
        answers = [str(status) if status != NO_ANSWER else "nothing" for status in self.statuses]
        match self.requests:
            case [first, second]:
                names = f"{first} twice" if first == second else f"{first} and {second}"
                return f"Not serializable: {names}, at the same time, answered {' and '.join(answers)}"
            case _:
                retry = f", and {answers[-1]} to a retry" if len(answers) > 1 else ""
                return f"Not recovered: {self.requests[0]} answered {answers[0]} under a fault{retry}"
