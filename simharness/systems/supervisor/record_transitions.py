"""The state machine of a job's record: when each event is legal, and how it changes the state.

The record is the job's append-only log of event batches. Supervisors replay it with `extend` to get
a `JobState`, and operator commands are validated with `apply`. Each event type has one function,
registered in `TRANSITIONS`, which checks the preconditions and returns a new state. The strings passed to
`_require` state what must be true, and appear in error messages.

A job that succeeds at once has roughly this record:

    JobDeclared
    SubmissionAuthorised  a *submission* is one try at running the job
    AttemptAuthorised     an *attempt* is one Start call for it
    ObjectSeen            the Start created an *object* in the scheduler, which cannot run yet
    ObjectChosen          that object is *canonical*; duplicates would be *retired*
    OpenAuthorised        it may run
    SubmissionEnded       the submission is *over*, so its object is *condemned* (may be stopped)
    OutcomeDecided
    StopVerified          the object is *verified*: it has ended for good
    Settled               the record is closed

A submission is *fenced* when it is given up because its node is lost. A Hold, Release or Requeue
call is *open* while it can still take effect. The state is *clean* when every attempt has a result,
no call is open, and every object is verified.

A planted bug also relaxes the matching precondition here. Otherwise this module would reject the
bad event, and we would not learn whether the simulation's invariants can detect the damage.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NoReturn

from msgspec.structs import replace

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import NO_BUGS, Bugs, JobSpec, SupervisorBug
from simharness.systems.supervisor.events import Batch, JobEvent
from simharness.systems.supervisor.state import (
    Attempt,
    AttemptStatus,
    Call,
    Escalation,
    HoldState,
    JobState,
    KnownObject,
    Outcome,
    Submission,
    blocking_calls,
    is_clean,
    is_condemned,
    requeue_in_flight,
)


class Illegal(Exception):  # noqa: N818 - the design's word: a verdict on an event, not an error of ours
    """An event of type `kind` is not allowed in the current state, because `rule` does not hold."""

    def __init__(self, kind: str, rule: str) -> None:
        super().__init__(f"event: {kind}\nrule: {rule}")
        self.kind = kind
        self.rule = rule


def _refuse(event: JobEvent, rule: str) -> NoReturn:
    raise Illegal(ev.kind_of(event), rule)


def _require(event: JobEvent, rule: str, *, holds: bool) -> None:
    if not holds:
        raise Illegal(ev.kind_of(event), rule)


def _require_undecided(state: JobState, event: JobEvent) -> None:
    _require(event, "no cancel, no outcome", holds=state.cancelled_at is None and state.outcome is None)


def _require_launching(state: JobState, event: JobEvent) -> None:
    _require(event, "no cancel, no outcome, not held", holds=state.launching)


def _running_submission(state: JobState, event: JobEvent, submission: int) -> Submission:
    """Return the submission, which must be the current one and not over."""
    if not state.submissions or submission != state.submissions[-1].number or state.submissions[-1].over:
        _refuse(event, "the submission is current and not over")
    return state.submissions[-1]


def _known_object(state: JobState, event: JobEvent, obj: str) -> KnownObject:
    if obj not in state.objects:
        _refuse(event, "the object is known")
    return state.objects[obj]


def _with_submission(state: JobState, submission: Submission, **changes: Any) -> JobState:
    """Return a state in which `submission` replaces its old version, with other `changes` applied."""
    submissions = (*state.submissions[: submission.number - 1], submission, *state.submissions[submission.number :])
    return replace(state, submissions=submissions, **changes)


def _resolve_attempt(
    state: JobState, event: JobEvent, submission_number: int, attempt_number: int, status: AttemptStatus, **changes: Any
) -> JobState:
    """Return a state in which an attempt has its final `status`. The attempt must still be unresolved."""
    _require(event, "the attempt exists", holds=state.has_attempt(submission_number, attempt_number))
    submission = state.submission(submission_number)
    attempt = submission.attempts[attempt_number - 1]
    _require(event, "the attempt is authorised and unresolved", holds=attempt.status == "authorised")
    attempts = (
        *submission.attempts[: attempt_number - 1],
        replace(attempt, status=status),
        *submission.attempts[attempt_number:],
    )
    return _with_submission(state, replace(submission, attempts=attempts), **changes)


def _with_object(state: JobState, known: KnownObject, **changes: Any) -> JobState:
    return replace(state, objects={**state.objects, known.obj: known}, **changes)


def _job_declared(state: JobState, event: ev.JobDeclared, _bugs: Bugs) -> JobState:
    _require(event, "the first event, once", holds=state.spec is None)
    spec = JobSpec(
        job=event.job,
        shape=event.shape,
        policy=event.policy,
        shared=event.shared,
        abandon=event.abandon,
        timing=event.timing,
    )
    return replace(state, spec=spec)


def _submission_authorised(state: JobState, event: ev.SubmissionAuthorised, _bugs: Bugs) -> JobState:
    _require_launching(state, event)
    _require(event, "submissions are numbered in order", holds=event.submission == len(state.submissions) + 1)
    _require(event, "no more than MAX from one checkpoint", holds=state.has_retries(event.resume))
    previous = state.current
    _require(event, "the previous submission is over", holds=previous is None or previous.over)
    _require(event, "the resume point never drops", holds=event.resume >= (0 if previous is None else previous.resume))
    submission = Submission(number=event.submission, resume=event.resume, why=event.why, at=event.at)
    return replace(state, submissions=(*state.submissions, submission), requeue_requested=False, resubmit=False)


def _attempt_authorised(state: JobState, event: ev.AttemptAuthorised, bugs: Bugs) -> JobState:
    _require_launching(state, event)
    submission = _running_submission(state, event, event.submission)
    _require(event, "the submission has no canonical", holds=submission.canonical is None)
    _require(event, "attempts are numbered in order", holds=event.attempt == len(submission.attempts) + 1)
    max_attempts = state.declared.timing.retry_bound
    _require(
        event,
        "no more attempts than the bound",
        holds=SupervisorBug.UNBOUNDED_ATTEMPTS in bugs or event.attempt <= max_attempts,
    )
    _require(event, "no attempt of the submission is unresolved", holds=submission.unresolved is None)
    attempt = Attempt(submission=event.submission, number=event.attempt, by=event.by, deadline=event.deadline)
    return _with_submission(state, replace(submission, attempts=(*submission.attempts, attempt)))


def _object_seen(state: JobState, event: ev.ObjectSeen, _bugs: Bugs) -> JobState:
    _require(event, "the attempt exists", holds=state.has_attempt(event.submission, event.attempt))
    _require(event, "the object is new", holds=event.obj not in state.objects)
    labels_match = event.job == state.declared.job and event.obj.startswith(f"{event.submission}/{event.attempt}/")
    _require(event, "its labels are this job, n, a", holds=labels_match)
    # A delayed Start can create its object after the attempt was abandoned. The status then stays.
    if state.submission(event.submission).attempts[event.attempt - 1].status == "authorised":
        state = _resolve_attempt(state, event, event.submission, event.attempt, "seen")
    known = KnownObject(obj=event.obj, submission=event.submission, attempt=event.attempt)
    return _with_object(state, known, clean_since=None)


def _attempt_failed(state: JobState, event: ev.AttemptFailed, _bugs: Bugs) -> JobState:
    return _resolve_attempt(state, event, event.submission, event.attempt, "failed")


def _attempt_abandoned(state: JobState, event: ev.AttemptAbandoned, _bugs: Bugs) -> JobState:
    return _resolve_attempt(state, event, event.submission, event.attempt, "abandoned", any_abandon=True)


def _launch_exhausted(state: JobState, event: ev.LaunchExhausted, _bugs: Bugs) -> JobState:
    submission = _running_submission(state, event, event.submission)
    _require(event, "the submission has no canonical", holds=submission.canonical is None)
    _require(event, "every attempt is used", holds=len(submission.attempts) >= state.declared.timing.retry_bound)
    _require(event, "no attempt is unresolved", holds=submission.unresolved is None)
    _require(
        event,
        "all its objects are retired",
        holds=all(known.role == "retired" for known in state.objects.values() if known.submission == event.submission),
    )
    return _with_submission(state, replace(submission, exhausted_at=event.at))


def _object_chosen(state: JobState, event: ev.ObjectChosen, bugs: Bugs) -> JobState:
    _require_undecided(state, event)
    submission = _running_submission(state, event, event.submission)
    bug_allows_rechoice = SupervisorBug.RECHOOSE_CANONICAL in bugs and not submission.open_authorised
    _require(event, "the submission has no canonical", holds=submission.canonical is None or bug_allows_rechoice)
    known = _known_object(state, event, event.obj)
    _require(
        event,
        "an object of the submission that was only seen",
        holds=known.submission == event.submission and known.role == "seen",
    )
    if submission.canonical is not None:  # Only with the bug RECHOOSE_CANONICAL.
        state = _with_object(state, replace(state.objects[submission.canonical], role="seen"))
    state = _with_submission(state, replace(submission, canonical=event.obj))
    return _with_object(state, replace(known, role="canonical"))


def _object_retired(state: JobState, event: ev.ObjectRetired, bugs: Bugs) -> JobState:
    known = _known_object(state, event, event.obj)
    submission = state.submission(known.submission)
    unwanted = (
        submission.canonical is not None
        or known.submission != len(state.submissions)
        or submission.over
        or state.outcome is not None
    )
    bug_allows_retiring = SupervisorBug.RETIRE_CANONICAL in bugs and known.role == "canonical"
    _require(event, "the object was only seen", holds=known.role == "seen" or bug_allows_retiring)
    _require(event, "another is canonical, or nothing of it runs", holds=unwanted)
    return _with_object(state, replace(known, role="retired", retired_at=event.at))


def _open_authorised(state: JobState, event: ev.OpenAuthorised, bugs: Bugs) -> JobState:
    if SupervisorBug.OPEN_WHILE_HELD in bugs:
        _require_undecided(state, event)
    else:
        _require_launching(state, event)
    submission = _running_submission(state, event, event.submission)
    _require(event, "the submission is not fenced", holds=not submission.fenced)
    _require(event, "the object is its canonical", holds=submission.canonical == event.obj)
    # This is what keeps two copies of the job from running at once.
    earlier_canonicals = [
        state.objects[previous.canonical] for previous in state.submissions[:-1] if previous.canonical is not None
    ]
    _require(event, "every earlier canonical is verified", holds=all(known.verified for known in earlier_canonicals))
    return _with_submission(state, replace(submission, open_authorised=True))


def _fence_authorised(state: JobState, event: ev.FenceAuthorised, _bugs: Bugs) -> JobState:
    _require_undecided(state, event)
    _require(event, "kubeflow only", holds=state.declared.shape == "kubeflow")
    submission = _running_submission(state, event, event.submission)
    _require(event, "not fenced yet", holds=not submission.fenced)
    _require(
        event,
        "its canonical, with Open authorised",
        holds=submission.canonical == event.obj and submission.open_authorised,
    )
    return _with_submission(state, replace(submission, fenced_at=event.at))


def _submission_ended(state: JobState, event: ev.SubmissionEnded, _bugs: Bugs) -> JobState:
    submission = _running_submission(state, event, event.submission)
    _require(event, "the submission has a canonical", holds=submission.canonical is not None)
    return _with_submission(state, replace(submission, ended=event.cause, ended_at=event.at), requeue_requested=False)


def _call_authorised(state: JobState, event: ev.CallAuthorised, bugs: Bugs) -> JobState:
    _require_undecided(state, event)
    _require(event, "slurm only", holds=state.declared.shape == "slurm")
    _require(event, "the call is new", holds=event.call_id not in state.calls)
    submission = state.current
    _require(
        event,
        "the canonical of a current submission",
        holds=submission is not None and submission.canonical == event.obj and not submission.over,
    )
    assert submission is not None
    _require(event, "no other open call on the object", holds=not blocking_calls(state, bugs, obj=event.obj))
    _require(
        event,
        "hold while held, release and requeue while not",
        holds=(event.kind == "hold") == (state.hold is not None),
    )
    _require(event, "a requeue needs Open authorised", holds=event.kind != "requeue" or submission.open_authorised)
    call = Call(
        call_id=event.call_id, kind=event.kind, obj=event.obj, by=event.by, deadline=event.deadline, runs=event.runs
    )
    still_requested = state.requeue_requested and event.kind != "requeue"
    return replace(state, calls={**state.calls, event.call_id: call}, requeue_requested=still_requested)


def _call_closed(state: JobState, event: ev.CallClosed, _bugs: Bugs) -> JobState:
    _require(
        event, "the call is open", holds=event.call_id in state.calls and state.calls[event.call_id].closed is None
    )
    call = replace(state.calls[event.call_id], closed=event.how)
    return replace(state, calls={**state.calls, event.call_id: call})


def _call_stalled(state: JobState, event: ev.CallStalled, _bugs: Bugs) -> JobState:
    _require(event, "not stalled yet", holds=event.call not in state.stalled)
    return replace(state, stalled={**state.stalled, event.call: event.at})


def _stall_ended(state: JobState, event: ev.StallEnded, _bugs: Bugs) -> JobState:
    _require(event, "the call is stalled", holds=event.call in state.stalled)
    return replace(state, stalled={name: since for name, since in state.stalled.items() if name != event.call})


def _stop_sent(state: JobState, event: ev.StopSent, _bugs: Bugs) -> JobState:
    known = _unverified_object(state, event, event.obj)
    _require(event, "the first one", holds=known.stopping_since is None)
    return _with_object(state, replace(known, stopping_since=event.at))


def _unverified_object(state: JobState, event: JobEvent, obj: str) -> KnownObject:
    known = _known_object(state, event, obj)
    _require(event, "not verified yet", holds=not known.verified)
    return known


def _object_absent(state: JobState, event: ev.ObjectAbsent, _bugs: Bugs) -> JobState:
    known = _unverified_object(state, event, event.obj)
    _require(event, "listed until now", holds=known.absent_since is None)
    return _with_object(state, replace(known, absent_since=event.at))


def _object_listed(state: JobState, event: ev.ObjectListed, _bugs: Bugs) -> JobState:
    known = _unverified_object(state, event, event.obj)
    _require(event, "absent until now", holds=known.absent_since is not None)
    return _with_object(state, replace(known, absent_since=None))


def _stop_verified(state: JobState, event: ev.StopVerified, bugs: Bugs) -> JobState:
    known = _unverified_object(state, event, event.obj)
    _require(event, "no open requeue call on the object", holds=not requeue_in_flight(state, event.obj, bugs))
    _require(event, "the object is condemned", holds=is_condemned(state, known, bugs))
    return _with_object(state, replace(known, verified=True))


def _object_gone(state: JobState, event: ev.ObjectGone, bugs: Bugs) -> JobState:
    known = _unverified_object(state, event, event.obj)
    _require(event, "no open requeue call on the object", holds=not requeue_in_flight(state, event.obj, bugs))
    _require(event, "no Find lists it", holds=known.absent_since is not None)
    return _with_object(state, replace(known, verified=True, gone=True))


def _hold(state: JobState, event: ev.Hold, bugs: Bugs) -> JobState:
    _require(event, "not held", holds=state.hold is None)
    _require_undecided(state, event)
    # A Release that is still in flight could undo the new hold.
    _require(event, "no open release call", holds=not blocking_calls(state, bugs, kind="release"))
    if event.by == "policy" and state.submissions:
        state = _with_submission(state, replace(state.submissions[-1], hold_served=True))
    # A hold only postpones a requested requeue.
    still_requested = state.requeue_requested and SupervisorBug.HOLD_ENDS_REQUEUE not in bugs
    return replace(state, hold=HoldState(by=event.by, why=event.why, at=event.at), requeue_requested=still_requested)


def _release(state: JobState, event: ev.Release, _bugs: Bugs) -> JobState:
    _require(event, "held", holds=state.hold is not None)
    _require_undecided(state, event)
    return replace(state, hold=None)


def _requeue_requested(state: JobState, event: ev.RequeueRequested, _bugs: Bugs) -> JobState:
    _require(event, "slurm only", holds=state.declared.shape == "slurm")
    _require_launching(state, event)
    submission = state.current
    _require(
        event,
        "an opened canonical that is not over",
        holds=submission is not None and submission.open_authorised and not submission.over,
    )
    _require(event, "none pending", holds=not state.requeue_requested)
    return replace(state, requeue_requested=True)


def _resubmit_requested(state: JobState, event: ev.ResubmitRequested, _bugs: Bugs) -> JobState:
    submission = state.current
    if submission is None or not submission.over:
        _refuse(event, "the current submission is over")
    _require_undecided(state, event)
    _require(event, "a further submission is left", holds=state.has_retries(submission.resume))
    # An explicit resubmit ends the current hold, and waives any hold that the policy would add.
    return _with_submission(state, replace(submission, hold_served=True), resubmit=True, hold=None)


def _cancel_requested(state: JobState, event: ev.CancelRequested, _bugs: Bugs) -> JobState:
    _require_undecided(state, event)
    return replace(state, cancelled_at=event.at, requeue_requested=False)


def _give_up(state: JobState, event: ev.GiveUp, _bugs: Bugs) -> JobState:
    _require_undecided(state, event)
    submission = state.current
    _require(event, "nothing is opened", holds=submission is None or submission.over or not submission.open_authorised)
    return replace(state, outcome=Outcome(state="gave_up", cause="person", at=event.at))


def _outcome_decided(state: JobState, event: ev.OutcomeDecided, _bugs: Bugs) -> JobState:
    _require(event, "no outcome yet", holds=state.outcome is None)
    _require(
        event,
        "cancelled if and only if cancelled",
        holds=(event.state == "cancelled") == (state.cancelled_at is not None),
    )
    return replace(state, outcome=Outcome(state=event.state, cause=event.cause, at=event.at))


def _cleanup_seen(state: JobState, event: ev.CleanupSeen, bugs: Bugs) -> JobState:
    _require(event, "cancelled, with its outcome", holds=state.cancelled_at is not None and state.outcome is not None)
    _require(event, "once, until a new object is seen", holds=state.clean_since is None)
    _require(event, "clean", holds=is_clean(state, bugs))
    return replace(state, clean_since=event.at)


def _cleanup_completed(state: JobState, event: ev.CleanupCompleted, bugs: Bugs) -> JobState:
    _require(event, "cancelled, with its outcome", holds=state.cancelled_at is not None and state.outcome is not None)
    _require(event, "once", holds=not state.cleanup_completed)
    _require(event, "clean", holds=is_clean(state, bugs))
    return replace(state, cleanup_completed=True)


def _settled(state: JobState, event: ev.Settled, bugs: Bugs) -> JobState:
    _require(event, "the job has an outcome", holds=state.outcome is not None)
    _require(event, "clean", holds=is_clean(state, bugs))
    _require(event, "a cancel reports its clean-up first", holds=state.cancelled_at is None or state.cleanup_completed)
    return replace(state, settled=True)


def _escalation_raised(state: JobState, event: ev.EscalationRaised, _bugs: Bugs) -> JobState:
    _require(event, "the escalation is new", holds=event.id not in state.escalations)
    question = Escalation(id=event.id, kind=event.kind, subject=event.subject, at=event.at)
    return replace(state, escalations={**state.escalations, event.id: question})


def _escalation_answered(state: JobState, event: ev.EscalationAnswered, _bugs: Bugs) -> JobState:
    question = state.escalations.get(event.id)
    if question is None or question.answer is not None:
        _refuse(event, "the escalation is open")
    answered = replace(question, answer=event.answer, answered_at=event.at)
    return replace(state, escalations={**state.escalations, event.id: answered})


TRANSITIONS: Final[Mapping[type[Any], Callable[[JobState, Any, Bugs], JobState]]] = {
    ev.JobDeclared: _job_declared,
    ev.SubmissionAuthorised: _submission_authorised,
    ev.AttemptAuthorised: _attempt_authorised,
    ev.ObjectSeen: _object_seen,
    ev.AttemptFailed: _attempt_failed,
    ev.AttemptAbandoned: _attempt_abandoned,
    ev.LaunchExhausted: _launch_exhausted,
    ev.ObjectChosen: _object_chosen,
    ev.ObjectRetired: _object_retired,
    ev.OpenAuthorised: _open_authorised,
    ev.FenceAuthorised: _fence_authorised,
    ev.SubmissionEnded: _submission_ended,
    ev.CallAuthorised: _call_authorised,
    ev.CallClosed: _call_closed,
    ev.CallStalled: _call_stalled,
    ev.StallEnded: _stall_ended,
    ev.StopSent: _stop_sent,
    ev.ObjectAbsent: _object_absent,
    ev.ObjectListed: _object_listed,
    ev.StopVerified: _stop_verified,
    ev.ObjectGone: _object_gone,
    ev.Hold: _hold,
    ev.Release: _release,
    ev.RequeueRequested: _requeue_requested,
    ev.ResubmitRequested: _resubmit_requested,
    ev.CancelRequested: _cancel_requested,
    ev.GiveUp: _give_up,
    ev.OutcomeDecided: _outcome_decided,
    ev.CleanupSeen: _cleanup_seen,
    ev.CleanupCompleted: _cleanup_completed,
    ev.Settled: _settled,
    ev.EscalationRaised: _escalation_raised,
    ev.EscalationAnswered: _escalation_answered,
}


def apply(state: JobState, event: JobEvent, bugs: Bugs = NO_BUGS) -> JobState:
    """Return the state after `event`, without changing the version. Raises `Illegal`."""
    if state.settled:
        _refuse(event, "nothing follows the settlement")
    if state.spec is None and not isinstance(event, ev.JobDeclared):
        _refuse(event, "the job is declared first")
    return TRANSITIONS[type(event)](state, event, bugs)


def extend(state: JobState, batches: Iterable[Batch], bugs: Bugs = NO_BUGS) -> JobState:
    """Apply further batches, each of which adds one to the version. Raises `Illegal`."""
    for batch in batches:
        version = state.version + 1
        for event in batch:
            state = apply(state, event, bugs)
        state = replace(state, version=version)
    return state


def fold(batches: Iterable[Batch], bugs: Bugs = NO_BUGS) -> JobState:
    """Replay a whole record, and return its state. Raises `Illegal`."""
    return extend(JobState(), batches, bugs)
