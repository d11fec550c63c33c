"""Retry scheduler calls until they take effect, and ask the operator if they never do.

These rules of `decide.py` cover Find (which lists the job's scheduler objects), Open, ClearBit, and
the *bounded* calls with a deadline: Hold, Release and Requeue. A rule returns None if it has
nothing to do.

We do not trust replies, and retry until a Find shows the effect. The first retry marks the call as
*stalled* in the job's record, so the timer survives a restart. After `esc_age_ns`, the operator is
asked. A refusal, a lost call and an `Ok` without effect thus all lead to the same question.

For example, the operator ends a hold, but the scheduler keeps dropping the Release of object 1/1/7:

1. `reconcile` sees that the object is still held, and records `CallAuthorised`.
2. Once that call is closed, it authorises another, and records `CallStalled("release:1/1/7")`.
3. `review_stalls` raises the question `call_stuck` when the stall is `esc_age_ns` old.
4. When a Find finally shows the object released, `review_stalls` records `StallEnded`.

Rules change nothing themselves. The caller performs the returned decision, rereads the record and
decides again. `context.evidence` is the latest Find result, or None if the record has changed since,
and a `View` is one object in it. Open removes the *gate* that keeps a new object from running.
"""

from typing import Final, Literal

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.effects import ClearBit, Open, View
from simharness.systems.supervisor.events import Batch, CallKind
from simharness.systems.supervisor.state import Call, JobState, blocking_calls
from simharness.systems.supervisor.steps import (
    CommitBatch,
    Decision,
    DecisionContext,
    SendCall,
    bounded_call,
    escalate,
)

FIND: Final = "find"
"""The name of a stalled Find. Other calls are named with their object: `release:1/1/7`."""
# Record a stall at the second failed Find in a row, and then at every eighth. Another supervisor
# may be getting answers and ending the stall, so recording each failure would churn the record.
_FIRST_REPORTED_FAILURE: Final = 2
_FINDS_PER_REPORT: Final = 8


def review_stalls(context: DecisionContext) -> Decision | None:
    """Record that Finds fail, end the stalls that are over, and ask about those that have lasted."""
    state = context.state
    failed_finds = context.local_view.failed_finds
    if context.evidence is not None:
        ended_stalls = tuple(
            ev.StallEnded(call=stall_name) for stall_name in state.stalled if _stall_is_over(context, stall_name)
        )
        if ended_stalls:
            return CommitBatch(ended_stalls)
    if failed_finds % _FINDS_PER_REPORT == _FIRST_REPORTED_FAILURE and FIND not in state.stalled:
        return CommitBatch((ev.CallStalled(call=FIND, at=context.now),))
    for stall_name, since in state.stalled.items():
        # The stall may have ended while no supervisor ran, so the question needs a new observation.
        if stall_name == FIND:
            is_observed = failed_finds > 0 and SupervisorBug.SILENT_WITHOUT_LISTING not in context.bugs
        else:
            is_observed = not context.is_stale and SupervisorBug.REPEATS_IN_SILENCE not in context.bugs
        if is_observed:
            question = escalate(context, "call_stuck", stall_name, since)
            if question:
                return question
    return None


def _stall_is_over(context: DecisionContext, stall_name: str) -> bool:
    """Return whether the evidence shows that a stalled call is no longer needed. Requires evidence."""
    if stall_name == FIND:
        return not context.local_view.failed_finds
    operation, _, obj = stall_name.partition(":")
    view = context.view(obj)
    if view is None:  # An unlisted object may still exist, unless its end is on record.
        return context.state.objects[obj].verified
    if operation == "clearbit":
        return not view.bit
    if operation == "open":
        return not (view.alive and view.gated and context.state.keeps(obj))
    return operation != _missing_effect(context, view)


def _missing_effect(context: DecisionContext, view: View) -> CallKind | None:
    """Return the bounded call whose effect the record wants and the view does not show."""
    state = context.state
    if state.outcome is not None or not view.alive:
        return None
    if state.hold:
        return "hold" if view.state == "pending" and not view.held else None
    if view.held:
        return "release"
    # A requeue is outstanding until the execution that its call targeted has been replaced.
    is_targeted = any(
        (call.kind, call.obj, call.runs) == ("requeue", view.obj, view.runs) for call in state.calls.values()
    )
    return "requeue" if is_targeted and SupervisorBug.REQUEUE_FORGOTTEN not in context.bugs else None


def reconcile(context: DecisionContext, view: View) -> Decision | None:
    """Return the next action that brings the job's running or queued object in line with the record."""
    state = context.state
    obj = view.obj
    if view.gated and not state.hold:
        decision = _send_if_due(context, "open", obj)
        if decision:
            return decision
    # The remaining calls exist only on Slurm, and must wait for any bounded call in flight.
    if state.declared.shape != "slurm" or blocking_calls(state, context.bugs, obj=obj):
        return None
    kind = _missing_effect(context, view)
    if kind is None and state.requeue_requested and not state.hold:
        kind = "requeue"
    if kind is not None:
        return _authorise(context, kind, view)
    return clear_bit(context, view) if context.has_requeue_bit(view) else None


def clear_bit(context: DecisionContext, view: View) -> Decision | None:
    """Revoke an object's requeue permission (its "bit"), which could restart it after it has ended."""
    return _send_if_due(context, "clearbit", view.obj)


def _send_if_due(context: DecisionContext, operation: Literal["open", "clearbit"], obj: str) -> Decision | None:
    """Send an Open or ClearBit once its retry interval has passed. Record the stall before a retry."""
    timing = context.timing
    version = context.state.version
    retry_ns = timing.open_retry_ns if operation == "open" else timing.bit_retry_ns
    if not context.is_due(operation, obj, retry_ns):
        return None
    is_retry = context.time_since_sent(operation, obj) is not None
    if is_retry:
        stall_events = _stall_events(context, f"{operation}:{obj}")
        if stall_events:
            return CommitBatch(stall_events)
    return SendCall(Open(obj=obj, version=version) if operation == "open" else ClearBit(obj=obj, version=version))


def _authorise(context: DecisionContext, kind: CallKind, view: View) -> Decision | None:
    """Record a bounded call and its deadline. `send_or_fence_calls` sends it in a later decision.

    Recording it first tells all supervisors how long the call can take effect, even if this one
    crashes.
    """
    state = context.state
    obj = view.obj
    timing = context.timing
    stall_name = f"{kind}:{obj}"
    stall_events: Batch = ()
    previous_call = _retried_call(state, kind, view)
    if previous_call is not None:
        # This is a retry, which must wait for the previous call's deadline.
        paused_until = previous_call.deadline
        if _has_open_question(state, stall_name):
            # Each retry adds two batches to the record, so slow down while the question is open.
            paused_until += timing.esc_age_ns
        if context.now <= paused_until:
            return None
        stall_events = _stall_events(context, stall_name)
    call = ev.CallAuthorised(
        call_id=f"c{len(state.calls) + 1}",
        kind=kind,
        obj=obj,
        by=context.incarnation,
        deadline=context.now + timing.call_window_ns,
        runs=view.runs if view.state == "running" else None,
    )
    if SupervisorBug.DEADLINE_AFTER_SEND in context.bugs:
        return SendCall(bounded_call(state, call), (call, *stall_events))
    return CommitBatch((call, *stall_events))


def _retried_call(state: JobState, kind: CallKind, view: View) -> Call | None:
    """Return the object's latest bounded call if a new call of this kind would be a retry of it."""
    calls = [call for call in state.calls.values() if call.obj == view.obj]
    if not calls or calls[-1].kind != kind:
        return None
    latest = calls[-1]
    # `runs` counts requeues, so a different value means that the call targeted another execution.
    if kind == "requeue" and latest.runs != view.runs:
        return None
    return latest


def _stall_events(context: DecisionContext, stall_name: str) -> Batch:
    """Return the event that records a call as stalled, unless the record has it."""
    return () if stall_name in context.state.stalled else (ev.CallStalled(call=stall_name, at=context.now),)


def _has_open_question(state: JobState, stall_name: str) -> bool:
    return stall_name in state.stalled and any(
        asked.subject == stall_name and asked.answered_at is None for asked in state.escalations.values()
    )
