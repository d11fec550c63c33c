"""The cause of a failed trial: its conflicting statements and, in a plain case, the name of its anomaly.

A cause titles and groups the findings of a report, and never decides a verdict.
"""

from collections.abc import Sequence
from enum import IntEnum, StrEnum, auto

import msgspec

from simharness.processes.shared.statement_origins import CodeLine


class Anomaly(StrEnum):
    """The anomalies that a report can name."""

    LOST_UPDATE = "lost update"
    CHECK_THEN_INSERT = "check-then-insert"
    PARTIAL_WRITE = "partial write"
    DEADLOCK = "deadlock"


class Rank(IntEnum):
    """The order in which a report that lacks room keeps the steps of a trial."""

    CENTRAL = auto()
    """A crash, an error, a call that fails or is held, or a part of the named anomaly."""
    LOCK = auto()
    DIFFERING_WRITE = auto()
    """A write to a table that differs, unless it sets only columns that do not."""
    DIFFERING_CONFLICT = auto()
    """A conflicting statement on a table that differs or has rejected a write."""
    CONFLICT = auto()
    SQL_WRITE = auto()
    OTHER_CONFLICT = auto()
    """A call that is not SQL. A broker has many of these, so they come after the conflicts and writes of SQL."""
    SQL_READ = auto()
    OTHER_WRITE = auto()
    REST = auto()
    """Appears only in the list of all steps."""


class TrialStep(msgspec.Struct, frozen=True, kw_only=True):
    """One call, answer, crash or error of a trial."""

    at_ns: int
    sender: str = ""
    """The request or job, such as `POST /tickets/1/hold/`. Empty for a crash or an error."""
    text: str
    outcome: str = ""
    """The reply to a call, or why it has none."""
    line: CodeLine | None = None
    rank: Rank
    style: str = ""
    """The CSS class of its row on the run page."""


class Cause(msgspec.Struct, frozen=True, kw_only=True):
    """Why a trial has failed, as far as its statements show."""

    anomaly: Anomaly | None
    """None if no name certainly fits."""
    tables: tuple[str, ...] = ()
    """The tables of the anomaly, or else those that differ."""
    title: str
    """Such as `Lost update of ticket.on_hold`, or a plain description."""
    steps: tuple[TrialStep, ...] = ()
    """The conflicting statements, with their locks and commits and the fault."""
    usual_fix: str = ""
    """Empty if there is no anomaly."""


def best_steps(steps: Sequence[TrialStep], count: int) -> tuple[TrialStep, ...]:
    """Return the steps with the best ranks, in their original order."""
    ranked = sorted(range(len(steps)), key=lambda index: steps[index].rank)
    return tuple(steps[index] for index in sorted(ranked[:count]))
