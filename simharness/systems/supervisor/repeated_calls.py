"""One rule for the calls that are repeated until they have their effect: Find, Open, ClearBit, Hold, Release and Requeue.

A reply proves nothing: a Find shows the effect. The first repetition records the call as stalled. When the stall has lasted
`esc_age_ns`, the operator is asked. So a refusal, a lost call and an `Ok` without effect all lead to the same question.
"""

from typing import Final, Literal

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.effects import ClearBit, Open, View
from simharness.systems.supervisor.events import Batch, CallKind
from simharness.systems.supervisor.state import JobState, barring_calls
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
_FINDS_PER_REPORT: Final = 8
"""Another supervisor may get answers and end the stall. Reporting each failure would then keep changing the record."""


def review_stalls(context: DecisionContext) -> Decision | None:
    """Record that Finds fail, end the stalls that are over, and ask about those that have lasted."""
    state = context.state
    unanswered = context.local_view.unanswered
    if context.evidence is not None:
        over = tuple(ev.StallEnded(call=name) for name in state.stalled if _is_over(context, name))
        if over:
            return CommitBatch(over)
    if unanswered % _FINDS_PER_REPORT == 2 and FIND not in state.stalled:  # noqa: PLR2004  # the first repetition failed
        return CommitBatch((ev.CallStalled(call=FIND, at=context.now),))
    for name, since in state.stalled.items():
        # The stall may have ended while no supervisor ran, so the question needs a new observation.
        if name == FIND:
            is_observed = unanswered > 0 and SupervisorBug.SILENT_WITHOUT_LISTING not in context.bugs
        else:
            is_observed = not context.is_stale and SupervisorBug.REPEATS_IN_SILENCE not in context.bugs
        if is_observed and (question := escalate(context, "call_stuck", name, since)):
            return question
    return None


def _is_over(context: DecisionContext, name: str) -> bool:
    """Return whether the evidence shows that a stalled call is no longer needed."""
    if name == FIND:
        return not context.local_view.unanswered
    operation, _, obj = name.partition(":")
    view = context.view(obj)
    if view is None:  # absence proves nothing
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
    # The first call for a request names the execution that is to end.
    named = any((call.kind, call.obj, call.runs) == ("requeue", view.obj, view.runs) for call in state.calls.values())
    return "requeue" if named and SupervisorBug.REQUEUE_FORGOTTEN not in context.bugs else None


def reconcile(context: DecisionContext, view: View) -> Decision | None:
    """Bring the opened object in line with the record: its gate, its hold, a requeue, its requeue bit."""
    state = context.state
    obj = view.obj
    if view.gated and not state.hold and (step := _send(context, "open", obj)):
        return step
    if state.declared.shape != "slurm" or barring_calls(state, context.bugs, obj=obj):
        return None
    kind = _missing_effect(context, view) or ("requeue" if state.requeue_requested and not state.hold else None)
    if kind is not None:
        return _authorise(context, kind, view)
    return clear_bit(context, view) if context.has_requeue_bit(view) else None


def clear_bit(context: DecisionContext, view: View) -> Decision | None:
    """Clear the requeue bit of an object, and retry until a Find shows it clear."""
    return _send(context, "clearbit", view.obj)


def _send(context: DecisionContext, operation: Literal["open", "clearbit"], obj: str) -> Decision | None:
    """Send a call that needs no deadline, unless it was sent lately."""
    timing = context.timing
    version = context.state.version
    if not context.is_due(operation, obj, timing.open_retry_ns if operation == "open" else timing.bit_retry_ns):
        return None
    if context.since(operation, obj) is not None and (stall := _stall(context, f"{operation}:{obj}")):
        return CommitBatch(stall)
    return SendCall(Open(obj=obj, version=version) if operation == "open" else ClearBit(obj=obj, version=version))


def _authorise(context: DecisionContext, kind: CallKind, view: View) -> Decision | None:
    """Put a bounded call and its deadline in the record, before it is sent."""
    state = context.state
    obj = view.obj
    timing = context.timing
    name = f"{kind}:{obj}"
    stall = Batch()
    last = next((call for call in reversed([*state.calls.values()]) if call.obj == obj), None)
    if last is not None and last.kind == kind and (kind != "requeue" or last.runs == view.runs):
        # Each try adds two batches to the record, so tries are rare while the operator is asked.
        paused_until = last.deadline + (timing.esc_age_ns if _is_asked(state, name) else 0)
        if context.now <= paused_until:
            return None
        stall = _stall(context, name)
    call = ev.CallAuthorised(
        call_id=f"c{len(state.calls) + 1}",
        kind=kind,
        obj=obj,
        by=context.incarnation,
        deadline=context.now + timing.call_window_ns,
        runs=view.runs if view.state == "running" else None,
    )
    if SupervisorBug.DEADLINE_AFTER_SEND in context.bugs:
        return SendCall(bounded_call(state, call), (call, *stall))
    return CommitBatch((call, *stall))


def _stall(context: DecisionContext, name: str) -> Batch:
    """Return the event that records a call as stalled, unless the record has it."""
    return () if name in context.state.stalled else (ev.CallStalled(call=name, at=context.now),)


def _is_asked(state: JobState, name: str) -> bool:
    return name in state.stalled and any(
        asked.subject == name and asked.answered_at is None for asked in state.escalations.values()
    )
