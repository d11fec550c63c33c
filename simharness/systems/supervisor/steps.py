"""The inputs and results of a supervisor's decision, and the rules that several stages share.

`decide.next_step` builds a `DecisionContext` and tries rules until one returns a `Decision`, which
`process.py` then carries out. A rule returns None if it does not apply, and never changes anything.

The *record* is the job's shared event log, and an *incarnation* is one start of a supervisor. A
Find lists the job's objects in the scheduler. A *bounded call* (Hold, Release or Requeue) cannot
take effect after a known time, its *fence*. To *escalate* is to record a question for the operator.
"""

from typing import Final

import msgspec

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import Bugs, SupervisorBug, Timing
from simharness.systems.supervisor.effects import BackendCall, BoundedCall, Cessation, Find, View
from simharness.systems.supervisor.events import Batch, EscalationKind, JobEvent
from simharness.systems.supervisor.local_view import FindEvidence, LocalView
from simharness.systems.supervisor.state import Call, JobState


class CommitBatch(msgspec.Struct, frozen=True):
    """Append this batch at the version that was read."""

    batch: Batch


class SendCall(msgspec.Struct, frozen=True):
    """Make this backend call. `then` is committed after it: only the bug DEADLINE_AFTER_SEND has any."""

    call: BackendCall
    then: Batch = ()


class Resolve(msgspec.Struct, frozen=True):
    """Find the checkpoint to resume from."""


class Wait(msgspec.Struct, frozen=True):
    """Decide again at `until_ns`."""

    until_ns: int


class Done(msgspec.Struct, frozen=True):
    """The record is closed."""


Decision = CommitBatch | SendCall | Resolve | Wait | Done


STALE_POLLS: Final = 4
"""For how many polls the bug STALE_FIND_EVIDENCE reuses one Find."""


class DecisionContext:
    """The read-only inputs of one decision.

    `evidence` is the result of the latest Find, or None if there is none for the current record
    version. `view` requires evidence, so rules that use it must come after `find_if_stale`.
    """

    def __init__(
        self,
        state: JobState,
        local_view: LocalView,
        evidence: FindEvidence | None,
        now: int,
        incarnation: str,
        bugs: Bugs,
    ) -> None:
        self.state = state
        self.local_view = local_view
        self.evidence = evidence
        self.now = now
        self.incarnation = incarnation
        self.bugs = bugs

    @property
    def timing(self) -> Timing:
        """The job's periods and bounds."""
        return self.state.declared.timing

    def is_own(self, by: str) -> bool:
        """Return whether this incarnation is the one that an authorisation names."""
        if SupervisorBug.NAME_WITHOUT_INCARNATION in self.bugs:
            return by.partition(".")[0] == self.incarnation.partition(".")[0]
        return by == self.incarnation

    def time_since_sent(self, operation: str, obj: str) -> int | None:
        """Return how long ago an operation on an object was sent, or None if it never was."""
        at = self.local_view.last_sent_at.get((operation, obj))
        return None if at is None else self.now - at

    def is_due(self, operation: str, obj: str, retry_ns: int) -> bool:
        """Return whether an operation on an object may be sent (again)."""
        elapsed_ns = self.time_since_sent(operation, obj)
        return elapsed_ns is None or elapsed_ns >= retry_ns

    def waiting_since(self, recorded: int | None) -> int | None:
        """Return the recorded start of a wait, unchanged unless the bug WAITS_START_ANEW is enabled."""
        if recorded is not None and SupervisorBug.WAITS_START_ANEW in self.bugs:
            return max(recorded, self.local_view.first_find_at or 0)
        return recorded

    def view(self, obj: str) -> View | None:
        """Return the object as the latest Find listed it, or None. An unlisted object may still exist."""
        assert self.evidence is not None
        view = self.evidence.views.get(obj)
        return GONE if view is None and SupervisorBug.ABSENT_MEANS_ENDED in self.bugs else view

    def has_ended(self, view: View) -> bool:
        """Return whether the listing shows that the object has ended."""
        if not view.alive:
            return True
        if SupervisorBug.FENCE_WITHOUT_VERIFY in self.bugs and view.lost:
            return self.time_since_sent("stop", view.obj) is not None
        return False

    @property
    def is_stale(self) -> bool:
        """Whether a new Find is needed."""
        if self.evidence is None:
            return True
        if self.local_view.find_is_unused:
            # Use each reply once, however late. With a slow scheduler we would otherwise only poll.
            return False
        polls = STALE_POLLS if SupervisorBug.STALE_FIND_EVIDENCE in self.bugs else 1
        return self.now - self.evidence.start >= polls * self.timing.poll_ns

    def has_requeue_bit(self, view: View) -> bool:
        """Return whether the scheduler has permission to requeue the object, even after its end."""
        return view.bit and SupervisorBug.IGNORE_REQUEUE_BIT not in self.bugs


GONE: Final = View(obj="", submission=0, attempt=0, alive=False, gated=False, state="ended", cause="lost")
"""The view of an object that no longer exists."""


def find_if_stale(context: DecisionContext) -> Decision | None:
    """Send a Find, unless a recent one was sent at this version."""
    return SendCall(Find(version=context.state.version)) if context.is_stale else None


def escalate_from_record(context: DecisionContext) -> Decision | None:
    """Escalate the problems that the record alone shows, even while the scheduler is unreachable."""
    state = context.state
    submission = context.state.current
    if SupervisorBug.SILENT_IN_OUTAGE in context.bugs and (context.evidence is None or context.local_view.failed_finds):
        return None

    # A reply from the scheduler could still resolve a Start or end a hold, so give it extra time
    # unless Finds are failing. The time is limited, because restarts might interrupt every call.
    grace_ns = 0 if context.local_view.failed_finds else context.timing.esc_age_ns
    if state.declared.abandon == "manual":
        for attempt in state.unresolved():
            since = attempt.deadline + (grace_ns if context.is_stale else 0)
            question = escalate(context, "start_unresolved", f"{attempt.submission}/{attempt.number}", since)
            if question is not None:
                return question
    if state.outcome is not None:
        return None
    if submission is not None and submission.exhausted_at is not None and not state.resubmit:
        return escalate(context, "launch_exhausted", str(submission.number), submission.exhausted_at)
    if state.hold is None:
        return None
    held_since = state.hold.at
    if _awaited_cessation(state):
        held_since += grace_ns
    return escalate(context, "held", str(state.hold.at), held_since)


def wait_for_poll(context: DecisionContext, *wake_times: int) -> Wait:
    """Wait until the next poll, one of `wake_times`, or just after a fence, whichever comes first."""
    state = context.state
    timing = context.timing
    fences = [_fence_time(context, call) + 1 for call in state.open_calls()]
    return Wait(min(at for at in (context.now + timing.poll_ns, *wake_times, *fences) if at > context.now))


def bounded_call(state: JobState, call: Call | ev.CallAuthorised) -> BoundedCall:
    """Return the call that the record authorises, with the record's deadline."""
    return BoundedCall(
        call_id=call.call_id, kind=call.kind, obj=call.obj, deadline_ns=call.deadline, version=state.version
    )


def send_or_fence_calls(context: DecisionContext) -> Decision | None:
    """Send this incarnation's authorised call, once. Close the calls that are past their fence."""
    state = context.state
    open_calls = state.open_calls()
    if state.cancelled_at is None and state.outcome is None:
        for call in open_calls:
            if context.is_own(call.by) and call.call_id not in context.local_view.sent:
                return SendCall(bounded_call(state, call))
    expired = [call for call in open_calls if context.now > _fence_time(context, call)]
    closed = tuple(ev.CallClosed(call_id=call.call_id, how="fenced") for call in expired)
    return CommitBatch(closed) if closed else None


def _fence_time(context: DecisionContext, call: Call) -> int:
    """Return the last time at which a bounded call can take effect."""
    return call.deadline + context.timing.call_bound_ns


def _awaited_cessation(state: JobState) -> str | None:
    """Return the ended object whose processes must exit for the hold to end, if it is such a hold."""
    if state.hold is None or state.hold.why != "shared" or state.declared.shape != "slurm":
        return None
    submission = state.current
    if submission is None or submission.ended is None:
        return None
    return submission.canonical


def wait_while_held(context: DecisionContext) -> Decision:
    """Wait for the job's hold to end, and escalate if it lasts too long."""
    hold = context.state.hold
    assert hold is not None
    question = escalate(context, "held", str(hold.at), hold.at)
    obj = _awaited_cessation(context.state)
    if obj is not None:
        decision = _poll_cessation(context, obj, question_is_due=question is not None)
        if decision:
            return decision
    return question or Wait(context.now + context.timing.poll_ns)


def _poll_cessation(context: DecisionContext, obj: str, *, question_is_due: bool) -> Decision | None:
    """Release a hold for shared checkpoints once no old process is left that could write to them."""
    state = context.state
    skips_checks = SupervisorBug.CESSATION_BEFORE_FENCE in context.bugs
    if not (state.objects[obj].verified or skips_checks):
        # Until its end is verified, a requeue could still restart the object.
        return None

    answer = context.local_view.cessation
    if answer and answer.ceased and answer.obj == obj and (answer.version == state.version or skips_checks):
        return CommitBatch((ev.Release(by="cessation", at=context.now),))

    # Ask the scheduler once before the operator, but do not let retries delay the question.
    is_first_poll = context.time_since_sent("cessation", obj) is None
    if is_first_poll or (not question_is_due and context.is_due("cessation", obj, context.timing.poll_ns)):
        return SendCall(Cessation(obj=obj, version=state.version))
    return None


def escalation_events(context: DecisionContext, kind: EscalationKind, subject: str) -> tuple[JobEvent, ...]:
    """Return the event that raises a question now, without checking whether it is due."""
    if SupervisorBug.SILENT_WAIT in context.bugs:
        return ()
    number = 1 + sum(
        1
        for escalation in context.state.escalations.values()
        if (escalation.kind, escalation.subject) == (kind, subject)
    )
    return (ev.EscalationRaised(id=f"{kind}/{subject}/{number}", kind=kind, subject=subject, at=context.now),)


def escalate(context: DecisionContext, kind: EscalationKind, subject: str, since: int | None) -> Decision | None:
    """Ask the operator about a problem that began at `since`, once it has lasted for `esc_age_ns`.

    An open question is not repeated, and an answer restarts the wait. `since` is None if the wait
    has not begun.
    """
    if since is None:
        return None
    for escalation in context.state.escalations.values():
        if (escalation.kind, escalation.subject) == (kind, subject):
            if escalation.answered_at is None:
                return None
            since = max(since, escalation.answered_at)
    if context.now - since < context.timing.esc_age_ns:
        return None
    events = escalation_events(context, kind, subject)
    return CommitBatch(events) if events else None
