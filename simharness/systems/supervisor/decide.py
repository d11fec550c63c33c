"""Decide a supervisor's next action, from the job's record, its own memory and the time.

The loop in `process.py` calls the pure function `next_step`, performs the one action that it
returns, and reads the record (the job's shared event log) again. Rules are tried in a fixed order.
A rule returns None if it does not apply, so `a or b` gives rule `a` priority. The `planted` hooks
do nothing unless their bug is enabled.

Each *submission* of the job goes through these stages:

- `_launch` sends Start *attempts* until a scheduler object exists, and records one as *canonical*.
- `_keep_canonical` opens that object, which lets it run, and watches it until it ends.
- `_after_submission` resubmits the job, holds it, or gives up.

Once the job has an outcome, `_cleanup` stops everything and closes the record. An object is
*condemned* when it may be stopped, and *verified* when it has ended for good. The *evidence* is the
result of the latest Find, the call that lists the job's objects. See §5.3 of the design.
"""

from typing import Final

from simharness.systems.supervisor import bugs as planted
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import NO_BUGS, SECOND, Bugs, SupervisorBug
from simharness.systems.supervisor.effects import (
    Start,
    View,
)
from simharness.systems.supervisor.events import Batch
from simharness.systems.supervisor.local_view import LocalView, is_unrecorded
from simharness.systems.supervisor.repeated_calls import reconcile, review_stalls
from simharness.systems.supervisor.state import (
    JobState,
    KnownObject,
    Submission,
    blocking_calls,
    is_clean,
)
from simharness.systems.supervisor.steps import (
    GONE,
    CommitBatch,
    Decision,
    DecisionContext,
    Done,
    Resolve,
    SendCall,
    Wait,
    escalate,
    escalate_from_record,
    escalation_events,
    find_if_stale,
    send_or_fence_calls,
    wait_for_poll,
    wait_while_held,
)
from simharness.systems.supervisor.stopping import condemned, stop_and_verify, stop_without_listing

UNDECLARED_WAIT_NS: Final = SECOND
"""The polling interval until the job's declaration provides one."""


def next_step(state: JobState, local_view: LocalView, now: int, incarnation: str, bugs: Bugs = NO_BUGS) -> Decision:
    """Return the next action of an incarnation (one start of a supervisor process).

    Args:
        state: The record as just read.
        local_view: The incarnation's memory; it is not changed.
        now: The current time, in nanoseconds.
        incarnation: Name of the incarnation.
        bugs: The enabled planted bugs.
    """
    if state.settled:
        return Done()
    if state.spec is None:
        return Wait(now + UNDECLARED_WAIT_NS)

    # Record what we have learnt before acting on it.
    facts = tuple(fact for fact in local_view.facts if is_unrecorded(state, fact))
    if facts:
        return CommitBatch(facts)
    evidence = local_view.find
    if evidence and evidence.version != state.version and SupervisorBug.STALE_FIND_EVIDENCE not in bugs:
        # Another process may have authorised a call since the Find, such as a requeue.
        evidence = None
    context = DecisionContext(state, local_view, evidence, now, incarnation, bugs)
    observations = _new_objects(context) + _changed_listings(context)
    if observations:
        return CommitBatch(observations)

    if state.cancelled_at is not None and state.outcome is None:
        return CommitBatch((ev.OutcomeDecided(state="cancelled", cause="cancel", at=now),))
    # These rules come first because they must also work while every Find fails.
    decision = escalate_from_record(context) or review_stalls(context) or stop_without_listing(context)
    if decision:
        return decision
    return _cleanup(context) if state.outcome else _run_job(context)


def _new_objects(context: DecisionContext) -> Batch:
    """Return an event for each listed object of a known attempt that is not yet in the record."""
    if context.evidence is None:
        return ()
    state = context.state
    new_views = [view for view in context.evidence.views.values() if view.obj not in state.objects]
    return tuple(
        ev.ObjectSeen(job=state.declared.job, submission=view.submission, attempt=view.attempt, obj=view.obj)
        for view in new_views
        if state.has_attempt(view.submission, view.attempt)
    )


def _changed_listings(context: DecisionContext) -> Batch:
    """Return an event for each known object that has vanished from the listing or reappeared.

    Absence does not prove that an object has ended. It only starts the timer for asking the
    operator.
    """
    if context.evidence is None:
        return ()
    changes: list[ev.JobEvent] = []
    since = context.evidence.start if SupervisorBug.ABSENT_SINCE_ASKED in context.bugs else context.now
    for known in context.state.objects.values():
        if known.verified:
            continue
        if known.obj in context.evidence.views:
            if known.absent_since is not None and SupervisorBug.ABSENCE_REMEMBERED not in context.bugs:
                changes.append(ev.ObjectListed(obj=known.obj))
        elif known.absent_since is None:
            # Wait for a full polling period. Otherwise two sources of listings that disagree would
            # change the record with every Find, and every change requires another Find.
            last_listed = context.local_view.last_listed_at.get(known.obj)
            if last_listed is None or context.evidence.start - last_listed >= context.timing.poll_ns:
                changes.append(ev.ObjectAbsent(obj=known.obj, at=since))
    return tuple(changes)


# --- after the outcome -----------------------------------------------------------------------------------------------


def _cleanup(context: DecisionContext) -> Decision:
    """Stop all objects, wait until no call can take effect any more, and then close the record."""
    state = context.state
    now = context.now
    unwanted = [known for known in state.objects.values() if known.role == "seen"]
    if unwanted:
        return CommitBatch(tuple(ev.ObjectRetired(obj=known.obj, at=now) for known in unwanted))
    decision = send_or_fence_calls(context) or find_if_stale(context) or planted.open_in_cleanup(context)
    decision = decision or stop_and_verify(context, state.objects.values())
    if decision:
        return decision
    if not (is_clean(state, context.bugs) and _nothing_listed_lives(context)):
        return wait_for_poll(context)
    if state.cancelled_at is None or state.cleanup_completed:
        return CommitBatch((ev.Settled(at=now),))
    return _report_cleanup(context)


def _nothing_listed_lives(context: DecisionContext) -> bool:
    if SupervisorBug.VERIFIED_STOPPED_AS_EVIDENCE in context.bugs:
        return True
    assert context.evidence is not None
    return all(
        context.has_ended(view) and not context.has_requeue_bit(view) for view in context.evidence.views.values()
    )


def _report_cleanup(context: DecisionContext) -> Decision:
    """Report a cancelled job as cleaned up once two Finds have shown nothing alive.

    Finds can omit a new object, so the two must be far enough apart for such an object to appear.
    """
    report = CommitBatch((ev.CleanupCompleted(at=context.now),))
    if SupervisorBug.SINGLE_CANCEL_SWEEP in context.bugs:
        return report
    since = context.waiting_since(context.state.clean_since)
    if since is None:
        return CommitBatch((ev.CleanupSeen(at=context.now),))
    assert context.evidence is not None
    return report if context.evidence.start - since >= context.timing.settle_gap_ns else wait_for_poll(context)


# --- while the job is to run -----------------------------------------------------------------------------------------


def _run_job(context: DecisionContext) -> Decision:
    """Advance the current submission of a job that has no outcome yet."""
    state = context.state
    now = context.now
    submission = context.state.current
    if submission is None:
        if state.hold:
            return find_if_stale(context) or wait_while_held(context)
        return CommitBatch((ev.SubmissionAuthorised(submission=1, resume=0, why="first", at=now),))
    decision = send_or_fence_calls(context) or planted.second_choice(context, submission)
    if decision:
        return decision
    unwanted = [
        known
        for known in state.objects.values()
        if known.role == "seen"
        and (known.submission != submission.number or submission.over or submission.canonical is not None)
    ]
    if unwanted:
        # These can no longer become canonical. The record must say so before they are stopped.
        return CommitBatch(tuple(ev.ObjectRetired(obj=known.obj, at=now) for known in unwanted))
    if submission.over:
        return _after_submission(context, submission)
    if submission.canonical is None:
        return _launch(context, submission)
    return _keep_canonical(context, submission, state.objects[submission.canonical])


def _stop_condemned(context: DecisionContext) -> Decision | None:
    """Poll the backend if that is due, then stop and verify the condemned objects."""
    return find_if_stale(context) or stop_and_verify(context, condemned(context))


def _after_submission(context: DecisionContext, submission: Submission) -> Decision:
    """Decide what follows a submission that is over."""
    state = context.state
    now = context.now
    decision = _stop_condemned(context)
    if decision:
        return decision
    if submission.exhausted_at is not None and not state.resubmit:
        # No Start succeeded, so the operator must choose between resubmitting and giving up.
        return wait_for_poll(context)
    if state.hold:
        return wait_while_held(context)
    resume_step = _resume_point(context, submission)
    used_up = SupervisorBug.PROGRESS_IGNORED in context.bugs and submission.number == context.timing.max_submissions
    if used_up or not state.has_retries(submission.resume if resume_step is None else resume_step):
        if resume_step is None:
            # A newer checkpoint would renew the retries, so look for one before failing.
            return Resolve()
        return CommitBatch((ev.OutcomeDecided(state="failed", cause="recovery_exhausted", at=now),))
    if (
        submission.ended is not None
        and not submission.hold_served
        and _recovery_policy(state, submission.ended) == "hold"
    ):
        return _policy_hold(context, submission.ended)
    if resume_step is None:
        return Resolve()
    why = "resubmit" if state.resubmit or submission.ended is None else submission.ended
    return CommitBatch(
        (ev.SubmissionAuthorised(submission=submission.number + 1, resume=resume_step, why=why, at=now),)
    )


def _resume_point(context: DecisionContext, submission: Submission) -> int | None:
    """Return the checkpoint step for the next submission, or None if it must be looked for first."""
    checkpoint = context.local_view.checkpoint
    accepts_stale = SupervisorBug.RESUME_REMEMBERED in context.bugs
    if checkpoint is None or (checkpoint.version != context.state.version and not accepts_stale):
        return None
    return max(checkpoint.step, submission.resume)


def _recovery_policy(state: JobState, cause: str) -> str:
    """Return "resubmit" or "hold" for an interrupted submission."""
    if state.declared.shared:
        return "hold"
    policy = state.declared.policy
    return policy.preempted if cause == "preempted" else policy.node_lost


def _policy_hold(context: DecisionContext, cause: str) -> Decision:
    """Hold the job, and ask the operator at once unless the hold will end by itself."""
    state = context.state
    now = context.now
    if blocking_calls(state, context.bugs, kind="release"):
        # A Release that is still in flight could undo the new hold.
        return wait_for_poll(context)
    shared = state.declared.shared
    hold = ev.Hold(by="policy", why="shared" if shared else cause, at=now)
    if shared and state.declared.shape == "slurm":
        # Slurm can tell us when the old processes are gone (see `wait_while_held`).
        return CommitBatch((hold,))
    return CommitBatch((hold, *escalation_events(context, "held", str(now))))


def _launch(context: DecisionContext, submission: Submission) -> Decision:
    """Get one object of the submission created and chosen."""
    state = context.state
    now = context.now
    timing = context.timing
    candidates = [
        known for known in state.objects.values() if known.submission == submission.number and known.role == "seen"
    ]
    if candidates:  # the object of the lowest attempt becomes canonical
        chosen = ev.ObjectChosen(submission=submission.number, obj=min(candidates, key=lambda known: known.attempt).obj)
        return planted.local_choice(context, submission, candidates) or CommitBatch((chosen,))
    attempt = submission.unresolved
    if attempt is not None:
        # Start is not idempotent, so only the process that the attempt names sends it, and only once.
        is_unsent = context.is_own(attempt.by) and (attempt.submission, attempt.number) not in context.local_view.sent
        if is_unsent or planted.resends_start(context, attempt):
            return SendCall(Start(submission=submission.number, attempt=attempt.number, version=state.version))
        return _stop_condemned(context) or wait_for_poll(context, attempt.deadline + 1)
    if state.hold:
        return _stop_condemned(context) or wait_while_held(context)
    if len(submission.attempts) >= timing.retry_bound and SupervisorBug.UNBOUNDED_ATTEMPTS not in context.bugs:
        return CommitBatch((ev.LaunchExhausted(submission=submission.number, at=now),))
    if submission.attempts and now <= submission.attempts[-1].deadline:
        # The last Start was refused. Back off, so that a short outage does not use up all attempts.
        return wait_for_poll(context, submission.attempts[-1].deadline + 1)
    next_attempt = ev.AttemptAuthorised(
        submission=submission.number,
        attempt=len(submission.attempts) + 1,
        by=context.incarnation,
        deadline=now + timing.start_wait_ns,
    )
    return CommitBatch((next_attempt,))


def _keep_canonical(context: DecisionContext, submission: Submission, canonical: KnownObject) -> Decision:
    """Open the canonical object, keep it as the record wants it, and see how it ends."""
    state = context.state
    now = context.now
    decision = _stop_condemned(context)
    if decision:
        return decision

    view = context.view(canonical.obj)
    if view is None and canonical.verified:
        # The object was verified and has disappeared before the submission's end was recorded.
        view = GONE
    if view is None:
        absent_since = context.waiting_since(canonical.absent_since)
        return escalate(context, "object_missing", canonical.obj, absent_since) or wait_for_poll(context)
    if context.has_ended(view):
        return _record_end(context, submission, view)

    if submission.fenced:
        return wait_for_poll(context)
    if not submission.open_authorised:
        return _authorise_open(context, submission, canonical)
    if view.lost:
        # The node is unreachable. Give up on (fence) the submission, so its object may be stopped.
        fence = ev.FenceAuthorised(submission=submission.number, obj=canonical.obj, at=now)
        return planted.early_stop(context, canonical) or CommitBatch((fence,))

    decision = reconcile(context, view)
    if decision:
        return decision
    return wait_while_held(context) if state.hold else wait_for_poll(context)


def _authorise_open(context: DecisionContext, submission: Submission, canonical: KnownObject) -> Decision:
    """Allow the canonical object to run, unless the job is held or an earlier copy might still run."""
    if context.state.hold and SupervisorBug.OPEN_WHILE_HELD not in context.bugs:
        return wait_while_held(context)
    if not _have_earlier_ended(context, submission):
        return wait_for_poll(context)
    return CommitBatch((ev.OpenAuthorised(submission=submission.number, obj=canonical.obj),))


def _record_end(context: DecisionContext, submission: Submission, view: View) -> Decision:
    """Record the end of the canonical object, and the outcome if the job ended with it."""
    cause = view.cause or "lost"
    if submission.fenced and cause != "completed":
        # The scheduler may report our own Stop, but the lost node is the real cause.
        cause = "node_lost"
    ended = ev.SubmissionEnded(submission=submission.number, cause=cause, at=context.now)
    if cause in ("preempted", "node_lost"):
        return CommitBatch((ended,))
    state: ev.OutcomeState = "completed" if cause == "completed" else "failed"
    return CommitBatch((ended, ev.OutcomeDecided(state=state, cause=cause, at=context.now)))


def _have_earlier_ended(context: DecisionContext, submission: Submission) -> bool:
    """Return whether no earlier canonical object can run any more."""
    for earlier in context.state.submissions[: submission.number - 1]:
        if earlier.canonical is None:
            continue
        if not context.state.objects[earlier.canonical].verified:
            return False
        view = context.view(earlier.canonical)
        checks_listing = SupervisorBug.VERIFIED_STOPPED_AS_EVIDENCE not in context.bugs
        if checks_listing and view is not None and not context.has_ended(view):
            return False
    return True
