"""The immutable state of a job, as derived from its record (its append-only event log).

`record_transitions.py` builds a `JobState` event by event, and `decide.py` queries it.

A job runs as a series of *submissions*. Each submission makes Start *attempts* until the scheduler
has an *object* for it. Delayed Starts can create duplicates, so one object is chosen as *canonical*
and the others are *retired*. An object is *condemned* once it may be stopped, and *verified* once
it is known to have ended for good. All times are in nanoseconds.
"""

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from simharness.systems.supervisor.config import NO_BUGS, Bugs, JobSpec, SupervisorBug
from simharness.systems.supervisor.events import STORED_KEYS, Answer, CallEnd, CallKind, EscalationKind, OutcomeState

Role = Literal["seen", "canonical", "retired"]
AttemptStatus = Literal["authorised", "seen", "failed", "abandoned"]
_SNAPSHOT_KEYS: Final = STORED_KEYS | {"submissions": "subs", "objects": "objs", "canonical": "canon"}
"""The JSON keys under which the snapshots of a bundle abbreviate fields."""


class _Part(msgspec.Struct, frozen=True, kw_only=True, rename=_SNAPSHOT_KEYS):
    """Shared settings: immutable, compared by value."""


class Attempt(_Part, frozen=True, kw_only=True):
    """One Start call for a submission. Its result is unknown while its status is "authorised"."""

    submission: int
    number: int = msgspec.field(name="a")
    by: str
    """The incarnation (one start of a supervisor) that may send the call."""
    deadline: int
    status: AttemptStatus = "authorised"


class KnownObject(_Part, frozen=True, kw_only=True):
    """A scheduler object that a supervisor has seen. Its role is "seen" until it is chosen or retired."""

    obj: str
    submission: int
    attempt: int
    role: Role = "seen"
    retired_at: int | None = None
    verified: bool = False
    gone: bool = False
    """Whether the operator verified the object, by confirming that it no longer exists."""
    absent_since: int | None = None
    """Since when no Find has listed it; None while it is listed."""
    stopping_since: int | None = None
    """When the first Stop had been sent."""


class Call(_Part, frozen=True, kw_only=True):
    """A Hold, Release or Requeue call. It is *open*, and may still take effect, until `closed` is set."""

    call_id: str
    kind: CallKind
    obj: str
    by: str
    deadline: int
    runs: int | None = None
    """The object's requeue count when the call was authorised, or None if it was not running."""
    closed: CallEnd | None = None


class Submission(_Part, frozen=True, kw_only=True):
    """One authorised try at running the job."""

    number: int = msgspec.field(name="n")
    resume: int
    """The checkpoint step from which the job resumes."""
    why: str
    """"first", "resubmit", or the cause of the previous submission's end."""
    at: int
    attempts: tuple[Attempt, ...] = ()
    canonical: str | None = None
    open_authorised: bool = False
    """Whether the canonical object is allowed to run."""
    fenced_at: int | None = None
    ended: str | None = None
    """Why the canonical object ended, or None if its end is not recorded."""
    ended_at: int | None = None
    exhausted_at: int | None = None
    """When the submission ran out of attempts without getting an object."""
    hold_served: bool = False
    """The hold that the policy asks for after this end has been recorded, or the operator waived it."""

    @property
    def over(self) -> bool:
        """Whether the submission has ended or run out of attempts."""
        return self.ended is not None or self.exhausted_at is not None

    @property
    def fenced(self) -> bool:
        """Whether it was given up because of a lost node."""
        return self.fenced_at is not None

    @property
    def unresolved(self) -> Attempt | None:
        """Its attempt whose Start has no known result yet."""
        return next((attempt for attempt in self.attempts if attempt.status == "authorised"), None)


class HoldState(_Part, frozen=True, kw_only=True):
    """An active hold, during which nothing is launched. "person" is the operator."""

    by: Literal["person", "policy"]
    why: str
    at: int


class Outcome(_Part, frozen=True, kw_only=True):
    """How the job ended."""

    state: OutcomeState
    cause: str
    at: int


class Escalation(_Part, frozen=True, kw_only=True):
    """A question to the operator, and its answer."""

    id: str
    """`<kind>/<subject>/<n>`, for the nth time that this question is asked."""
    kind: EscalationKind
    subject: str
    """Depending on the kind: an attempt, a submission, an object, a stalled call, or a hold's time."""
    at: int
    answer: Answer | None = None
    answered_at: int | None = None


class JobState(_Part, frozen=True, kw_only=True):
    """The state after the first `version` batches of the record.

    Every submission but the last is over. Mappings are in record order and never changed in place.
    """

    version: int = 0
    spec: JobSpec | None = None
    submissions: tuple[Submission, ...] = ()
    objects: Mapping[str, KnownObject] = {}
    calls: Mapping[str, Call] = {}
    stalled: Mapping[str, int] = {}
    """For each call that is being retried without effect, when the retries began."""
    hold: HoldState | None = None
    cancelled_at: int | None = None
    outcome: Outcome | None = None
    clean_since: int | None = None
    """After a cancel, when a Find first showed nothing alive. Reset when a new object appears."""
    cleanup_completed: bool = False
    settled: bool = False
    """Whether the record is closed."""
    requeue_requested: bool = False
    """A requeue was requested, and no call has been authorised for it yet."""
    resubmit: bool = False
    """Whether the operator has requested a submission that is not yet authorised."""
    any_abandon: bool = False
    """Whether any attempt was abandoned."""
    escalations: Mapping[str, Escalation] = {}

    @property
    def declared(self) -> JobSpec:
        """The job's declaration. Call this only after the job was declared."""
        assert self.spec is not None
        return self.spec

    @property
    def current(self) -> Submission | None:
        """The last submission."""
        return self.submissions[-1] if self.submissions else None

    @property
    def launching(self) -> bool:
        """Whether objects may be launched: no cancel, no outcome, not held."""
        return self.cancelled_at is None and self.outcome is None and self.hold is None

    def keeps(self, obj: str) -> bool:
        """Return whether this object is supposed to be running or queued to run."""
        submission = self.current
        return self.launching and submission is not None and submission.canonical == obj and not submission.over

    def has_retries(self, resume: int) -> bool:
        """Return whether a further submission may resume from this checkpoint step. Progress renews the retries."""
        return sum(earlier.resume == resume for earlier in self.submissions) < self.declared.timing.max_submissions

    def submission(self, number: int) -> Submission:
        """Return an existing submission by its number, from 1."""
        return self.submissions[number - 1]

    def has_attempt(self, submission: int, attempt: int) -> bool:
        """Return whether the record contains an attempt with these numbers."""
        return 1 <= submission <= len(self.submissions) and 1 <= attempt <= len(self.submission(submission).attempts)

    def open_calls(self, *, obj: str | None = None, kind: CallKind | None = None) -> list[Call]:
        """Return the calls still open, in record order, of one object or kind if given."""
        return [
            call
            for call in self.calls.values()
            if call.closed is None and obj in (None, call.obj) and kind in (None, call.kind)
        ]

    def unresolved(self) -> list[Attempt]:
        """Return the attempts whose Start has no known result yet, in record order."""
        return [
            attempt
            for submission in self.submissions
            for attempt in submission.attempts
            if attempt.status == "authorised"
        ]


def is_clean(state: JobState, bugs: Bugs = NO_BUGS) -> bool:
    """Return whether every attempt is resolved, every call closed and every known object verified."""
    attempts_resolved = SupervisorBug.SETTLE_UNRESOLVED in bugs or not state.unresolved()
    calls_closed = SupervisorBug.SETTLE_BEFORE_FENCE in bugs or not state.open_calls()
    return attempts_resolved and calls_closed and all(known.verified for known in state.objects.values())


def condemned_at(state: JobState, known: KnownObject) -> int | None:
    """Return since when an object may be stopped, or None if it may not."""
    submission = state.submission(known.submission)
    condemning_times = [known.retired_at, submission.fenced_at, submission.ended_at, submission.exhausted_at]
    if known.submission < len(state.submissions):
        next_submission = state.submission(known.submission + 1)
        condemning_times.append(next_submission.at)
    if state.outcome is not None:
        condemning_times.append(state.outcome.at)
    return min((at for at in condemning_times if at is not None), default=None)


def is_condemned(state: JobState, known: KnownObject, bugs: Bugs) -> bool:
    """Return whether an object may be stopped."""
    if (
        SupervisorBug.ABANDONED_IS_CONDEMNED in bugs
        and state.submission(known.submission).attempts[known.attempt - 1].status == "abandoned"
    ):
        return True
    return condemned_at(state, known) is not None


def blocking_calls(state: JobState, bugs: Bugs, *, obj: str | None = None, kind: CallKind | None = None) -> list[Call]:
    """Return the open calls that block another call on the object, or a hold."""
    pending = state.open_calls(obj=obj, kind=kind)
    if SupervisorBug.HOLD_DURING_RELEASE in bugs:
        return [call for call in pending if call.kind != "release"]
    return pending


def requeue_in_flight(state: JobState, obj: str, bugs: Bugs) -> bool:
    """Return whether an open requeue call can still bring the object back."""
    if SupervisorBug.OPEN_DURING_REQUEUE in bugs:
        return False
    if SupervisorBug.SETTLE_BEFORE_FENCE in bugs and state.outcome is not None:
        return False
    return bool(state.open_calls(obj=obj, kind="requeue"))
