"""The next step of a supervisor (§5.3 of the design): a pure function of the record, its own memory and the clock.

Rules are tried in order and the first that applies wins. Names R1 to R24 are the protocol rules of §4.3. A function of `bugs.py`
does nothing unless its planted bug is switched on.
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
    barring_calls,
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
"""How long to wait for the declaration of a job: nothing says yet how often to look."""


def next_step(state: JobState, local_view: LocalView, now: int, incarnation: str, bugs: Bugs = NO_BUGS) -> Decision:
    """Return what an incarnation does next.

    Args:
        state: The record as just read.
        local_view: The incarnation's memory; it is not changed.
        now: The instant, in ns.
        incarnation: Name of the incarnation.
        bugs: The enabled planted bugs.
    """
    if state.settled:
        return Done()
    if state.spec is None:
        return Wait(now + UNDECLARED_WAIT_NS)
    facts = tuple(fact for fact in local_view.facts if is_unrecorded(state, fact))
    if facts:
        return CommitBatch(facts)
    evidence = local_view.find
    if evidence and evidence.version != state.version and SupervisorBug.STALE_FIND_EVIDENCE not in bugs:
        evidence = None
    context = DecisionContext(state, local_view, evidence, now, incarnation, bugs)
    new = _new_objects(context) + _changed_listings(context)
    if new:
        return CommitBatch(new)
    if state.cancelled_at is not None and state.outcome is None:
        return CommitBatch((ev.OutcomeDecided(state="cancelled", cause="cancel", at=now),))
    step = escalate_from_record(context) or review_stalls(context) or stop_without_listing(context)
    return step or (_cleanup(context) if state.outcome else _run_job(context))


def _new_objects(context: DecisionContext) -> Batch:
    """Return what the evidence shows for the first time. The adapter has left out what is not this job's."""
    state = context.state
    views = context.evidence.views.values() if context.evidence else ()
    return tuple(
        ev.ObjectSeen(job=state.declared.job, submission=view.submission, attempt=view.attempt, obj=view.obj)
        for view in views
        if view.obj not in state.objects
        and view.submission <= len(state.submissions)
        and view.attempt <= len(state.submission(view.submission).attempts)
    )


def _changed_listings(context: DecisionContext) -> Batch:
    """Return which known objects the evidence lists no more, or again. Absence only times a question."""
    if context.evidence is None:
        return ()
    changes: list[ev.JobEvent] = []
    since = context.evidence.start if SupervisorBug.ABSENT_SINCE_ASKED in context.bugs else context.now
    remembered = SupervisorBug.ABSENCE_REMEMBERED in context.bugs
    for known in context.state.objects.values():
        listed = known.obj in context.evidence.views
        # Two sources of listings may never agree, and each change in the record asks for a new Find.
        if (
            not listed
            and context.evidence.start - context.local_view.listed.get(known.obj, -context.timing.poll_ns)
            < context.timing.poll_ns
        ):
            continue
        if not known.verified and listed == (known.absent_since is not None) and not (listed and remembered):
            changes.append(ev.ObjectListed(obj=known.obj) if listed else ev.ObjectAbsent(obj=known.obj, at=since))
    return tuple(changes)


# --- after the outcome -----------------------------------------------------------------------------------------------


def _cleanup(context: DecisionContext) -> Decision:
    """Stop, verify and fence everything, then close the record."""
    state = context.state
    now = context.now
    unwanted = [known for known in state.objects.values() if known.role == "seen"]
    if unwanted:
        return CommitBatch(tuple(ev.ObjectRetired(obj=known.obj, at=now) for known in unwanted))
    step = send_or_fence_calls(context) or find_if_stale(context) or planted.open_in_cleanup(context)
    step = step or stop_and_verify(context, state.objects.values())
    if step:
        return step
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
    """Report the clean-up after a second clean Find, far enough from the first for a new object to be listed."""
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
    state = context.state
    now = context.now
    submission = context.state.current
    if submission is None:
        first = CommitBatch((ev.SubmissionAuthorised(submission=1, resume=0, why="first", at=now),))
        return find_if_stale(context) or wait_while_held(context) if state.hold else first
    step = send_or_fence_calls(context) or planted.second_choice(context, submission)
    if step:
        return step
    unwanted = [
        known
        for known in state.objects.values()
        if known.role == "seen"
        and (known.submission != submission.number or submission.over or submission.canonical is not None)
    ]
    if unwanted:  # R4: the record condemns first
        return CommitBatch(tuple(ev.ObjectRetired(obj=known.obj, at=now) for known in unwanted))
    if submission.over:
        return _after_submission(context, submission)
    return (
        _launch(context, submission)
        if submission.canonical is None
        else _keep_canonical(context, submission, state.objects[submission.canonical])
    )


def _stop_condemned(context: DecisionContext) -> Decision | None:
    """Poll the backend if that is due, then stop and verify the condemned objects."""
    return find_if_stale(context) or stop_and_verify(context, condemned(context))


def _after_submission(context: DecisionContext, submission: Submission) -> Decision:
    """Decide what follows a submission that is over."""
    state = context.state
    now = context.now
    step = _stop_condemned(context)
    if step:
        return step
    if submission.exhausted_at is not None and not state.resubmit:
        return wait_for_poll(context)
    if state.hold:
        return wait_while_held(context)
    resume = _resume_point(context, submission)
    used_up = SupervisorBug.PROGRESS_IGNORED in context.bugs and submission.number == context.timing.max_submissions
    if used_up or not state.has_retries(submission.resume if resume is None else resume):
        failed = ev.OutcomeDecided(state="failed", cause="recovery_exhausted", at=now)
        return Resolve() if resume is None else CommitBatch((failed,))
    if submission.ended is not None and not submission.hold_served and _recovery(state, submission.ended) == "hold":
        return _policy_hold(context, submission.ended)
    if resume is None:
        return Resolve()
    why = "resubmit" if state.resubmit or submission.ended is None else submission.ended
    return CommitBatch((ev.SubmissionAuthorised(submission=submission.number + 1, resume=resume, why=why, at=now),))


def _resume_point(context: DecisionContext, submission: Submission) -> int | None:
    """Return the checkpoint step for the next submission, or None if it must be looked for first."""
    checkpoint = context.local_view.checkpoint
    remembered = SupervisorBug.RESUME_REMEMBERED in context.bugs
    if checkpoint is None or (checkpoint.version != context.state.version and not remembered):
        return None
    return max(checkpoint.step, submission.resume)


def _recovery(state: JobState, cause: str) -> str:
    """Return the rule for a lost submission. Shared checkpoints make every recovery wait."""
    if state.declared.shared:
        return "hold"
    policy = state.declared.policy
    return policy.preempted if cause == "preempted" else policy.node_lost


def _policy_hold(context: DecisionContext, cause: str) -> Decision:
    state = context.state
    now = context.now
    if barring_calls(state, context.bugs, kind="release"):
        return wait_for_poll(context)
    shared = state.declared.shared
    hold = ev.Hold(by="policy", why="shared" if shared else cause, at=now)
    waits_for_cessation = shared and state.declared.shape == "slurm"
    asked = () if waits_for_cessation else escalation_events(context, "held", str(now))
    return CommitBatch((hold, *asked))


def _launch(context: DecisionContext, submission: Submission) -> Decision:
    """Get one object of the submission created and chosen."""
    state = context.state
    now = context.now
    timing = context.timing
    seen = [known for known in state.objects.values() if known.submission == submission.number and known.role == "seen"]
    if seen:  # the object of the lowest attempt becomes canonical
        chosen = ev.ObjectChosen(submission=submission.number, obj=min(seen, key=lambda known: known.attempt).obj)
        return planted.local_choice(context, submission, seen) or CommitBatch((chosen,))
    attempt = submission.unresolved
    if attempt is not None:
        is_unsent = (
            context.is_own(attempt.by) and (attempt.submission, attempt.number) not in context.local_view.sent
        )
        if is_unsent or planted.resends_start(context, attempt):
            return SendCall(Start(submission=submission.number, attempt=attempt.number, version=state.version))
        return _stop_condemned(context) or wait_for_poll(context, attempt.deadline + 1)
    if state.hold:
        return _stop_condemned(context) or wait_while_held(context)
    if len(submission.attempts) >= timing.retry_bound and SupervisorBug.UNBOUNDED_ATTEMPTS not in context.bugs:
        return CommitBatch((ev.LaunchExhausted(submission=submission.number, at=now),))
    if (
        submission.attempts and now <= submission.attempts[-1].deadline
    ):  # it was refused: the scheduler may need some time
        return wait_for_poll(context, submission.attempts[-1].deadline + 1)
    deadline = now + timing.start_wait_ns
    return CommitBatch(
        (
            ev.AttemptAuthorised(
                submission=submission.number,
                attempt=len(submission.attempts) + 1,
                by=context.incarnation,
                deadline=deadline,
            ),
        )
    )


def _keep_canonical(context: DecisionContext, submission: Submission, canonical: KnownObject) -> Decision:
    """Open the canonical object, keep it as the record wants it, and see how it ends."""
    state = context.state
    now = context.now
    step = _stop_condemned(context)
    if step:
        return step
    # A fenced object may be verified and then purged before its end is recorded: verified is ended, listed or not (§5.2).
    view = context.view(canonical.obj) or (GONE if canonical.verified else None)
    if view is None:
        return escalate(
            context, "object_missing", canonical.obj, context.waiting_since(canonical.absent_since)
        ) or wait_for_poll(context)
    if context.has_ended(view):
        return _record_end(context, submission, view)
    if submission.fenced:
        return wait_for_poll(context)
    if view.lost and submission.open_authorised:
        return planted.early_stop(context, canonical) or CommitBatch(
            (ev.FenceAuthorised(submission=submission.number, obj=canonical.obj, at=now),)
        )
    if not submission.open_authorised:
        if state.hold and SupervisorBug.OPEN_WHILE_HELD not in context.bugs:
            return wait_while_held(context)
        return (
            CommitBatch((ev.OpenAuthorised(submission=submission.number, obj=canonical.obj),))
            if _have_earlier_ended(context, submission)
            else wait_for_poll(context)
        )
    return reconcile(context, view) or (wait_while_held(context) if state.hold else wait_for_poll(context))


def _record_end(context: DecisionContext, submission: Submission, view: View) -> Decision:
    """Record the end of the canonical object, and the outcome if the job ended with it."""
    cause = "node_lost" if submission.fenced and view.cause != "completed" else view.cause or "lost"
    ended = ev.SubmissionEnded(submission=submission.number, cause=cause, at=context.now)
    if cause in ("preempted", "node_lost"):
        return CommitBatch((ended,))
    state: ev.OutcomeState = "completed" if cause == "completed" else "failed"
    return CommitBatch((ended, ev.OutcomeDecided(state=state, cause=cause, at=context.now)))


def _have_earlier_ended(context: DecisionContext, submission: Submission) -> bool:
    """Return whether no earlier canonical object can run any more."""
    for before in context.state.submissions[: submission.number - 1]:
        if before.canonical is None:
            continue
        if not context.state.objects[before.canonical].verified:
            return False
        view = context.view(before.canonical)
        checks_listing = SupervisorBug.VERIFIED_STOPPED_AS_EVIDENCE not in context.bugs
        if checks_listing and view is not None and not context.has_ended(view):
            return False
    return True
