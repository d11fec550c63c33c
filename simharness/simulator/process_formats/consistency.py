"""The data of `world.check_consistency`: its trials and its findings (ruling SV20)."""

from typing import Final, Literal

import msgspec

from simharness.simulator.process_formats.interactions import Site

CHECK_BEGAN: Final = "ConsistencyCheckBegan"
STATE_COMPARED: Final = "StateCompared"
"""The event of a trial that has found an allowed state. `accepted` lists the differences that it needed for that."""
INCONSISTENCY: Final = "inconsistency"
"""The field of `ProgramFailed` that holds an `Inconsistency`."""
TIMEOUT_FACTOR: Final = 10
"""A trial waits for workers several times, so it gets a multiple of the test's timeout."""
NO_ANSWER: Final = 0
"""In place of an HTTP status."""

Disturbance = Literal["hold", "lose_reply", "lose_request", "crash"]


class TrialFault(msgspec.Struct, frozen=True, kw_only=True):
    """A hold or a fault at one write of the first request."""

    kind: Disturbance
    site: Site
    nth: int = 1
    write: int = 1
    """Its position among all writes of the request. It replaces the site if an edit has removed that."""

    def __str__(self) -> str:
        """Return it for people, such as `web crashes at UPDATE orders`."""
        verbs = {
            "hold": "is held before",
            "lose_reply": "loses the reply to",
            "lose_request": "loses its connection before",
            "crash": "crashes after" if self.site.type == "request" else "crashes before",
        }
        visit = f" (number {self.nth})" * (self.nth > 1)
        return f"{self.site.service} {verbs[self.kind]} {self.site.summary or 'a message'}{visit}"


class ConsistencyTrial(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The table `[test.consistency]`: two requests that overlap, or one that a fault hits."""

    requests: tuple[int, ...]
    """Their positions in the block from 1, in the order of sending."""
    names: tuple[str, ...] = ()
    """Their names. They take precedence, because an edit of the block moves the positions."""
    fault: TrialFault | None = None
    screening: bool = False
    """Whether it computes only the most likely serial states. That is enough for a pass, but not for a failure."""


class RowDifference(msgspec.Struct, frozen=True, kw_only=True):
    """One row that is not as a serial run leaves it. Values are formatted for a report."""

    table: str
    key: dict[str, str]
    """Empty if the table has no primary key."""
    actual: dict[str, str] | None
    """The columns that differ. If one side lacks the row, it is None, and the other has all columns that are not masked."""
    expected: dict[str, str] | None

    @property
    def subjects(self) -> list[str]:
        """The names of the differing parts, without values."""
        if self.actual is None or self.expected is None:
            return [f"{'missing' if self.actual is None else 'extra'} rows in {self.table}"]
        return [f"{self.table}.{column}" for column in self.actual]


class SerialResult(msgspec.Struct, frozen=True, kw_only=True):
    """How the state of a trial differs from that of one serial run."""

    order: list[int]
    """Indexes into `Inconsistency.requests`. It is empty for the state before them."""
    rows: list[RowDifference]


class Inconsistency(msgspec.Struct, frozen=True, kw_only=True):
    """A state that no serial run of the same requests has."""

    requests: list[str]
    """Their names, in the order of sending."""
    statuses: list[int]
    """Of each request, or of each attempt of a single request."""
    fault: TrialFault | None
    serial: list[SerialResult]
    """The nearest comes first."""
    differences: list[str]
    """The entries that `accept` would need for the nearest."""
    signature: str

    @property
    def headline(self) -> str:
        """One sentence on what was sent and answered."""
        answers = [str(status) if status != NO_ANSWER else "nothing" for status in self.statuses]
        match self.requests:
            case [first, second]:
                names = f"{first} twice" if first == second else f"{first} and {second}"
                return f"Not serializable: {names}, at the same time, answered {' and '.join(answers)}"
            case _:
                retry = f", and {answers[-1]} to a retry" * (len(answers) > 1)
                return f"Not recovered: {self.requests[0]} answered {answers[0]} under a fault{retry}"
