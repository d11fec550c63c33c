"""The cause of a failed trial: the name of its anomaly, and the few statements that prove it.

A cause is a guess. It names and groups the findings of a report, and never decides a verdict.
"""

from enum import StrEnum

import msgspec

from simharness.simulator.process_formats.origins import CodeLine


class Anomaly(StrEnum):
    """The anomalies that a report can name."""

    LOST_UPDATE = "lost update"
    CHECK_THEN_INSERT = "check-then-insert"
    STALE_READ = "stale read"
    PARTIAL_WRITE = "partial write"
    DEADLOCK = "deadlock"


class ProofStep(msgspec.Struct, frozen=True, kw_only=True):
    """One statement, or one fault, in the proof of a cause."""

    sender: str
    """The request or job, such as `POST /tickets/1/hold/`. Empty for a fault."""
    action: str
    """What it does, such as `writes on_hold = true`."""
    statement: str = ""
    outcome: str = ""
    """The reply to the statement, or why it has none."""
    line: CodeLine | None = None


class Cause(msgspec.Struct, frozen=True, kw_only=True):
    """Why a trial has failed, as far as its statements show."""

    anomaly: Anomaly | None
    """None if no name certainly fits."""
    table: str
    """The table on which the anomaly happens. Empty if that is unknown."""
    request: str = ""
    """For a partial write, the name of the request. Each handler that lacks a transaction is a bug of its own."""
    title: str
    """Such as `Lost update of ticket.on_hold`, or a plain description."""
    proof: tuple[ProofStep, ...] = ()
    line_to_fix: CodeLine | None = None
    usual_fix: str = ""
