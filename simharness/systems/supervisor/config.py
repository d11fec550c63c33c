"""A supervised job's settings, and the names of the supervisor's planted bugs.

A `JobSpec` is stored as the first event of the job's record (its shared event log), so all
supervisors use the same settings. Durations are integer nanoseconds. Find, Start, Open and Stop are
scheduler calls (see `effects.py`). The *bounded* calls are Hold, Release and Requeue.
"""

from enum import StrEnum
from typing import Final, Literal

import msgspec

Shape = Literal["slurm", "kubeflow"]
Abandon = Literal["auto", "manual"]
Recovery = Literal["resubmit", "hold"]

SECOND: Final = 10**9


class SupervisorBug(StrEnum):
    """A planted bug, which disables one rule of the protocol. `planted_bugs.py` describes each.

    The code checks for the bug where it applies the rule, and again in `record_transitions.py` if
    the rule is also enforced there.
    """

    STALE_FIND_EVIDENCE = "STALE_FIND_EVIDENCE"
    OPEN_DURING_REQUEUE = "OPEN_DURING_REQUEUE"
    SETTLE_BEFORE_FENCE = "SETTLE_BEFORE_FENCE"
    DEADLINE_AFTER_SEND = "DEADLINE_AFTER_SEND"
    LATE_CLIENT_DEADLINE = "LATE_CLIENT_DEADLINE"
    HOLD_DURING_RELEASE = "HOLD_DURING_RELEASE"
    IGNORE_REQUEUE_BIT = "IGNORE_REQUEUE_BIT"
    RETIRE_CANONICAL = "RETIRE_CANONICAL"
    RECHOOSE_CANONICAL = "RECHOOSE_CANONICAL"
    LOCAL_CHOICE = "LOCAL_CHOICE"
    UNGATED_START = "UNGATED_START"
    RESEND_START = "RESEND_START"
    UNBOUNDED_ATTEMPTS = "UNBOUNDED_ATTEMPTS"
    OPEN_IGNORES_CANCEL = "OPEN_IGNORES_CANCEL"
    BLIND_APPEND = "BLIND_APPEND"
    ABSENT_MEANS_ENDED = "ABSENT_MEANS_ENDED"
    STOP_BEFORE_FENCE = "STOP_BEFORE_FENCE"
    FENCE_WITHOUT_VERIFY = "FENCE_WITHOUT_VERIFY"
    SETTLE_UNRESOLVED = "SETTLE_UNRESOLVED"
    READ_WITHOUT_BARRIER = "READ_WITHOUT_BARRIER"
    COMMIT_WITHOUT_DIR_SYNC = "COMMIT_WITHOUT_DIR_SYNC"
    SKIP_CHAIN_CHECK = "SKIP_CHAIN_CHECK"
    TOMBSTONE_IGNORED = "TOMBSTONE_IGNORED"
    TRUST_LATEST_POINTER = "TRUST_LATEST_POINTER"
    RESOLVE_WITHOUT_SYNC = "RESOLVE_WITHOUT_SYNC"
    CESSATION_BEFORE_FENCE = "CESSATION_BEFORE_FENCE"
    SILENT_WAIT = "SILENT_WAIT"
    WAITS_START_ANEW = "WAITS_START_ANEW"
    SILENT_IN_OUTAGE = "SILENT_IN_OUTAGE"
    ABSENCE_REMEMBERED = "ABSENCE_REMEMBERED"
    ABSENT_SINCE_ASKED = "ABSENT_SINCE_ASKED"
    STOP_STUCK_AT_ONCE = "STOP_STUCK_AT_ONCE"
    REQUEUE_FORGOTTEN = "REQUEUE_FORGOTTEN"
    HOLD_ENDS_REQUEUE = "HOLD_ENDS_REQUEUE"
    SILENT_WITHOUT_LISTING = "SILENT_WITHOUT_LISTING"
    REPEATS_IN_SILENCE = "REPEATS_IN_SILENCE"
    STOP_NEEDS_LISTING = "STOP_NEEDS_LISTING"
    PROGRESS_IGNORED = "PROGRESS_IGNORED"
    UNKNOWN_MEANS_REFUSED = "UNKNOWN_MEANS_REFUSED"
    ABANDONED_IS_CONDEMNED = "ABANDONED_IS_CONDEMNED"
    NAME_WITHOUT_INCARNATION = "NAME_WITHOUT_INCARNATION"
    RESUME_REMEMBERED = "RESUME_REMEMBERED"
    OPEN_WHILE_HELD = "OPEN_WHILE_HELD"
    SINGLE_CANCEL_SWEEP = "SINGLE_CANCEL_SWEEP"
    VERIFIED_STOPPED_AS_EVIDENCE = "VERIFIED_STOPPED_AS_EVIDENCE"


Bugs = frozenset[SupervisorBug]
NO_BUGS: Final[Bugs] = frozenset()


class Timing(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The intervals, timeouts and retry limits of one job."""

    poll_ns: int = 5 * SECOND
    """The interval between Finds."""
    call_window_ns: int = 20 * SECOND
    """The time from a bounded call's authorisation to its deadline."""
    call_bound_ns: int = 15 * SECOND
    """How long after its deadline a bounded call can still take effect."""
    start_wait_ns: int = 45 * SECOND
    """How long to wait for the result of a Start."""
    stop_retry_ns: int = 6 * SECOND
    open_retry_ns: int = 6 * SECOND
    bit_retry_ns: int = 6 * SECOND
    """The interval between calls that clear an object's requeue permission."""
    settle_gap_ns: int = 30 * SECOND
    """After a cancel, the minimum time between the two Finds that must show nothing alive."""
    visible_lag_ns: int = 25 * SECOND
    """How long Finds may omit a new object. Must be less than `settle_gap_ns`."""
    esc_age_ns: int = 180 * SECOND
    """How long a problem must last before it is escalated to the operator."""
    retry_bound: int = 3
    """The maximum number of Start attempts per submission."""
    max_submissions: int = 4
    """The maximum number of submissions that resume from the same checkpoint."""
    prune_after_ns: int = 240 * SECOND
    """How long a closed record is kept."""


class Policy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Whether to resubmit the job or hold it for the operator, by the cause of its interruption."""

    preempted: Recovery = "resubmit"
    node_lost: Recovery = "resubmit"


class JobSpec(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The declaration of one job."""

    job: str
    shape: Shape
    """The batch scheduler that runs the job."""
    policy: Policy = Policy()
    shared: bool = False
    """Whether the checkpoints have other readers. If so, every recovery begins with a hold."""
    abandon: Abandon = "auto"
    """Whether a Start with an unknown result is given up automatically or by the operator."""
    timing: Timing = Timing()


_PERIODS: Final = tuple(name for name in Timing.__struct_fields__ if name.endswith("_ns"))


def spec_errors(spec: JobSpec) -> list[tuple[str, str]]:
    """Return a (field, message) pair for each invalid setting."""
    timing = spec.timing
    positive_fields = (*_PERIODS, "retry_bound", "max_submissions")
    errors = [(f"timing.{name}", "must be at least 1") for name in positive_fields if getattr(timing, name) < 1]
    if timing.visible_lag_ns >= timing.settle_gap_ns:
        errors.append(("timing.visible_lag_ns", "must be less than settle_gap_ns"))
    if not spec.job or "/" in spec.job:
        errors.append(("job", "a job's label is not empty and has no slash"))
    return errors
