"""Stopping the objects that may not run any more, and verifying that they have ended."""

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
    """Stop each condemned object once after each Find that fails. The record alone permits a Stop."""
    if not context.local_view.unanswered or SupervisorBug.STOP_NEEDS_LISTING in context.bugs:
        return None
    for known in condemned(context):
        if context.is_due("stop", known.obj, (context.since("find", "") or 0) + 1):
            return SendCall(Stop(obj=known.obj, version=context.state.version))
    return None


def stop_and_verify(context: DecisionContext, objects: Iterable[KnownObject]) -> Decision | None:
    """Stop live objects, clear requeue bits, record final ends, and abandon late attempts."""
    verified: list[ev.JobEvent] = []
    question: Decision | None = None
    again: Decision | None = None
    for known in objects:
        if known.verified:
            continue
        view = context.view(known.obj)
        stop = SendCall(Stop(obj=known.obj, version=context.state.version))
        if known.stopping_since is None and (view is None or not context.has_ended(view)):
            return stop
        if view is None:
            question = question or escalate(
                context, "object_missing", known.obj, context.waiting_since(known.absent_since)
            )
        elif not context.has_ended(view):
            early = SupervisorBug.STOP_STUCK_AT_ONCE in context.bugs
            since = condemned_at(context.state, known) if early else context.waiting_since(known.stopping_since)
            question = question or escalate(context, "stop_stuck", known.obj, since)
            if context.is_due("stop", known.obj, context.timing.stop_retry_ns):
                again = again or stop
        elif requeue_in_flight(context.state, known.obj, context.bugs):
            continue
        elif context.has_requeue_bit(view):
            step = clear_bit(context, view)
            if step:
                return step
        else:
            verified.append(ev.StopVerified(obj=known.obj, at=context.now))
    # A slow supervisor always has a Stop to repeat, so questions come first.
    return CommitBatch(tuple(verified)) if verified else question or abandon_late_attempts(context) or again


def abandon_late_attempts(context: DecisionContext) -> Decision | None:
    """Give up waiting for Starts that are past their deadline, unless an operator decides that."""
    assert context.evidence is not None
    if context.state.declared.abandon == "manual":
        return None
    past = [attempt for attempt in context.state.unresolved() if context.evidence.start > attempt.deadline]
    return (
        CommitBatch(
            tuple(
                ev.AttemptAbandoned(submission=earlier.submission, attempt=earlier.number, by="policy")
                for earlier in past
            )
        )
        if past
        else None
    )
