"""The saved form of a consistency check's trials and findings.

A test sends HTTP requests inside a `world.check_consistency` block. Each *trial* then replays two
of the requests concurrently, or one request under a fault. The resulting state and answers must be
possible in a *serial run*, which sends the requests one at a time without faults. Otherwise the
trial reports an `Inconsistency`.

The check itself is in `services/consistency/`. Field names here are part of the file formats.
"""

from typing import Final, Literal

import msgspec

from simharness.simulator.process_formats.interactions import Site

CHECK_BEGAN: Final = "ConsistencyCheckBegan"
STATE_COMPARED: Final = "StateCompared"
"""The event of a trial that ended in an allowed state. `accepted` lists the accepted differences that it has."""
INCONSISTENCY: Final = "inconsistency"
"""The field of `ProgramFailed` that holds an `Inconsistency`."""
ACCEPTED_ERROR: Final = "accepted_error"
"""The field of an event that stands in for an accepted error. It holds the error's `Difference.subject`."""
TIMEOUT_FACTOR: Final = 10
"""A trial waits for workers several times, so it gets a multiple of the test's timeout."""
NO_ANSWER: Final = 0
"""Stands in for the HTTP status of a request that got no response."""

Disturbance = Literal["hold", "long_hold", "lose_reply", "lose_request", "crash", "crash_before"]


class TrialFault(msgspec.Struct, frozen=True, kw_only=True):
    """How a trial disturbs its first request at one of the request's statements or messages.

    A `hold` suspends the request just before that point, so that the second request can overtake it.
    A `long_hold` also lets the background work of the second request overtake it.
    A `crash` comes after a message, but before a SQLite statement or a file change. `crash_before` prevents a message.
    """

    kind: Disturbance
    site: Site
    """Identifies the point, such as `UPDATE orders` from `web` to `db`."""
    nth: int = 1
    """Which visit to the site is disturbed, counting from 1."""
    write: int = 1
    """1 plus the number of the request's earlier writes. This is the fallback if a code change removes the site."""

    def is_at_point_of(self, other: "TrialFault") -> bool:
        """Tell whether both hit the same visit of the same site."""
        return (self.site, self.nth) == (other.site, other.nth)

    def __str__(self) -> str:
        """Describe the fault, as in `web crashes after UPDATE orders`."""
        verbs = {
            "hold": "is held before",
            "long_hold": "is held longer before",
            "lose_reply": "loses the reply to",
            "lose_request": "loses its connection before",
            "crash": "crashes after" if self.site.type == "request" else "crashes before",
            "crash_before": "crashes before",
        }
        visit = f" (number {self.nth})" if self.nth > 1 else ""
        return f"{self.site.service} {verbs[self.kind]} {self.site.summary or 'a message'}{visit}"


class ConsistencyTrial(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The table `[test.consistency]`: two requests that overlap, or one that a fault hits."""

    requests: tuple[int, ...]
    """The 1-based positions of the requests in the block, in the order in which the trial sends them."""
    names: tuple[str, ...] = ()
    """The names of the requests. Names take precedence, because editing the block shifts the positions."""
    fault: TrialFault | None = None
    has_prelude: bool = False
    """Whether the requests between the two are sent first, because the later one depends on them."""
    writers: tuple[str, ...] = ()
    """The names of the requests that need not write, such as a GET, but did when the trial was made."""
    accepted_differences: tuple[str, ...] = ()
    """The `Difference.subject` of each difference that does not fail the trial."""
    accepted_errors: tuple[str, ...] = ()
    """The same for errors."""

    @property
    def title(self) -> str:
        """The name of all trials with these requests, whichever goes first."""
        names = self.names or [f"request {position}" for position in self.requests]
        in_test_order = [name for _, name in sorted(zip(self.requests, names, strict=True))]
        first = in_test_order[0]
        last = in_test_order[-1]
        if not self.is_race:
            return f"{first} under a fault"
        if first == last:
            return f"{first} twice"
        return f"{first} with {last}"

    @property
    def is_race(self) -> bool:
        """Whether two requests overlap."""
        return len(self.requests) > 1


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
