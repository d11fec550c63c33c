"""Stop the scheduler objects that must no longer run, and confirm that they have ended.

These are rules of `decide.py`. Each returns a decision, or None if it has nothing to do.

An object is *condemned* once the job's record shows that it will never be needed again, which is
enough to send it a Stop. The reply to a Stop proves nothing. The object is only recorded as
*verified* when a Find (a scheduler listing) shows that it has ended and nothing can requeue it.
"""

from collections.abc import Iterable

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.effects import Stop
from simharness.systems.supervisor.repeated_calls import clear_bit
from simharness.systems.supervisor.state import KnownObject, condemned_at, is_condemned, requeue_in_flight
from simharness.systems.supervisor.steps import CommitBatch, Decision, DecisionContext, SendCall, escalate


def condemned(context: DecisionContext) -> list[KnownObject]:
    """Return the objects that are to be stopped and are not verified yet."""
    state = context.state
    return [
        known for known in state.objects.values() if not known.verified and is_condemned(state, known, context.bugs)
    ]


def stop_without_listing(context: DecisionContext) -> Decision | None:
    """Send each condemned object one Stop per failed Find, so that a cancel works without listings."""
    if not context.local_view.failed_finds or SupervisorBug.STOP_NEEDS_LISTING in context.bugs:
        return None
    since_find_ns = context.time_since_sent("find", "") or 0
    for known in condemned(context):
        since_stop_ns = context.time_since_sent("stop", known.obj)
        if since_stop_ns is None or since_stop_ns > since_find_ns:
            return SendCall(Stop(obj=known.obj, version=context.state.version))
    return None


def stop_and_verify(context: DecisionContext, objects: Iterable[KnownObject]) -> Decision | None:
    """Return the most urgent action that brings these objects closer to being verified.

    An object's first Stop and the clearing of a requeue permission come first. Then follow, in
    order: recording ended objects, asking the operator, abandoning overdue Starts, and repeating a
    Stop. The context must hold a valid Find result.
    """
    verified_events: list[ev.JobEvent] = []
    not_ended: list[KnownObject] = []
    for known in objects:
        if known.verified:
            continue
        view = context.view(known.obj)
        if view is None or not context.has_ended(view):
            if known.stopping_since is None:
                return SendCall(Stop(obj=known.obj, version=context.state.version))
            not_ended.append(known)
        elif requeue_in_flight(context.state, known.obj, context.bugs):
            continue
        elif context.has_requeue_bit(view):
            decision = clear_bit(context, view)
            if decision:
                return decision
        else:
            verified_events.append(ev.StopVerified(obj=known.obj, at=context.now))

    if verified_events:
        return CommitBatch(tuple(verified_events))
    # A slow supervisor always has a Stop to repeat, which would starve anything ranked below it.
    return _escalate_not_ended(context, not_ended) or abandon_late_attempts(context) or _repeat_stop(context, not_ended)


def _escalate_not_ended(context: DecisionContext, objects: Iterable[KnownObject]) -> Decision | None:
    """Ask the operator about the first object that has been missing or ignoring Stops for too long."""
    for known in objects:
        if context.view(known.obj) is None:
            # An unlisted object may still be running, so only the operator can declare it gone.
            question = escalate(context, "object_missing", known.obj, context.waiting_since(known.absent_since))
        else:
            # Count from the first Stop, because the object had no reason to end before that.
            since = context.waiting_since(known.stopping_since)
            if SupervisorBug.STOP_STUCK_AT_ONCE in context.bugs:
                since = condemned_at(context.state, known)
            question = escalate(context, "stop_stuck", known.obj, since)
        if question:
            return question
    return None


def _repeat_stop(context: DecisionContext, objects: Iterable[KnownObject]) -> Decision | None:
    for known in objects:
        is_listed = context.view(known.obj) is not None
        if is_listed and context.is_due("stop", known.obj, context.timing.stop_retry_ns):
            return SendCall(Stop(obj=known.obj, version=context.state.version))
    return None


def abandon_late_attempts(context: DecisionContext) -> Decision | None:
    """Give up on Starts whose object is still unlisted after their deadline, if the policy allows it."""
    assert context.evidence is not None
    if context.state.declared.abandon == "manual":
        return None
    abandoned = [
        ev.AttemptAbandoned(submission=attempt.submission, attempt=attempt.number, by="policy")
        for attempt in context.state.unresolved()
        if context.evidence.start > attempt.deadline
    ]
    return CommitBatch(tuple(abandoned)) if abandoned else None
