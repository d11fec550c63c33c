"""The input and the result of a decision, and the steps that running and cleaning up share (§5.3 of the design)."""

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
    """The inputs of one decision. `evidence` is the last Find, or None if the record has changed since it was sent."""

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

    def since(self, op: str, obj: str) -> int | None:
        """Return how long ago an operation on an object was sent, or None if it never was."""
        at = self.local_view.last.get((op, obj))
        return None if at is None else self.now - at

    def is_due(self, op: str, obj: str, retry_ns: int) -> bool:
        """Return whether an operation on an object may be sent (again)."""
        ago = self.since(op, obj)
        return ago is None or ago >= retry_ns

    def waiting_since(self, recorded: int | None) -> int | None:
        """Return the start of a wait that the record holds, or None if it has not begun."""
        if recorded is not None and SupervisorBug.WAITS_START_ANEW in self.bugs:
            return max(recorded, self.local_view.first_find_at or 0)
        return recorded

    def view(self, obj: str) -> View | None:
        """Return what the evidence shows of an object; absence is not evidence."""
        assert self.evidence is not None
        view = self.evidence.views.get(obj)
        return GONE if view is None and SupervisorBug.ABSENT_MEANS_ENDED in self.bugs else view

    def has_ended(self, view: View) -> bool:
        """Return whether an object is shown ended."""
        unseen = SupervisorBug.FENCE_WITHOUT_VERIFY in self.bugs and view.lost
        return not view.alive or (unseen and self.since("stop", view.obj) is not None)

    @property
    def is_stale(self) -> bool:
        """Whether the backend should be asked again.

        Each answer is used at least once, however late it came. Otherwise a slow backend would never be read.
        """
        polls = STALE_POLLS if SupervisorBug.STALE_FIND_EVIDENCE in self.bugs else 1
        return self.evidence is None or (
            not self.local_view.unread and self.now - self.evidence.start >= polls * self.timing.poll_ns
        )

    def has_requeue_bit(self, view: View) -> bool:
        """Return whether an object is shown with its requeue bit set."""
        return view.bit and SupervisorBug.IGNORE_REQUEUE_BIT not in self.bugs


GONE: Final = View(obj="", submission=0, attempt=0, alive=False, gated=False, state="ended", cause="lost")
"""The view of an object that no longer exists."""


def find_if_stale(context: DecisionContext) -> Decision | None:
    """Send a Find, unless a recent one was sent at this version."""
    return SendCall(Find(version=context.state.version)) if context.is_stale else None


def escalate_from_record(context: DecisionContext) -> Decision | None:
    """Ask about a cause that the record shows by itself, also while the backend does not answer.

    An answer may end two of these causes, so they wait for one. Restarts may cut off every Find, so after twice the
    time the question comes without an answer.
    """
    state = context.state
    submission = context.state.current
    if SupervisorBug.SILENT_IN_OUTAGE in context.bugs and (context.evidence is None or context.local_view.unanswered):
        return None
    patience = 0 if context.local_view.unanswered else context.timing.esc_age_ns
    if state.declared.abandon == "manual":
        for attempt in state.unresolved():
            since = attempt.deadline + (patience if context.is_stale else 0)
            question = escalate(context, "start_unresolved", f"{attempt.submission}/{attempt.number}", since)
            if question is not None:
                return question
    if state.outcome is not None:
        return None
    if submission is not None and submission.exhausted_at is not None and not state.resubmit:
        return escalate(context, "launch_exhausted", str(submission.number), submission.exhausted_at)
    if state.hold is None:
        return None
    return escalate(context, "held", str(state.hold.at), state.hold.at + (patience if _awaited_cessation(state) else 0))


def wait_for_poll(context: DecisionContext, *wakes: int) -> Wait:
    """Wait for the next poll, or for the earliest instant at which something falls due."""
    state = context.state
    timing = context.timing
    fences = [_fence(context, call) + 1 for call in state.open_calls()]
    return Wait(min(at for at in (context.now + timing.poll_ns, *wakes, *fences) if at > context.now))


def bounded_call(state: JobState, call: Call | ev.CallAuthorised) -> BoundedCall:
    """Return the call that the record authorises, with the record's deadline."""
    return BoundedCall(
        call_id=call.call_id, kind=call.kind, obj=call.obj, deadline_ns=call.deadline, version=state.version
    )


def send_or_fence_calls(context: DecisionContext) -> Decision | None:
    """Send this incarnation's authorised call, once. Close the calls that are past their fence."""
    state = context.state
    pending = state.open_calls()
    if state.cancelled_at is None and state.outcome is None:
        for call in pending:
            if context.is_own(call.by) and call.call_id not in context.local_view.sent:
                return SendCall(bounded_call(state, call))
    past = [call for call in pending if context.now > _fence(context, call)]
    closed = tuple(ev.CallClosed(call_id=call.call_id, how="fenced") for call in past)
    return CommitBatch(closed) if closed else None


def _fence(context: DecisionContext, call: Call) -> int:
    """Return when a call can still have an effect for the last time."""
    return call.deadline + context.timing.call_bound_ns


def _awaited_cessation(state: JobState) -> str | None:
    """Return the object of the old run if the hold ends by itself when no process of that run is left, else None."""
    submission = state.current
    shared = state.hold is not None and state.hold.why == "shared" and state.declared.shape == "slurm"
    return submission.canonical if shared and submission is not None and submission.ended is not None else None


def wait_while_held(context: DecisionContext) -> Decision:
    """Wait for the end of the hold; a hold for shared checkpoints ends when the old run's processes are gone."""
    state = context.state
    hold = context.state.hold
    obj = _awaited_cessation(context.state)
    assert hold is not None
    if obj is not None:
        skips_fence = SupervisorBug.CESSATION_BEFORE_FENCE in context.bugs
        if skips_fence or state.objects[obj].verified:
            answer = context.local_view.cessation
            if answer and answer.ceased and answer.obj == obj and (skips_fence or answer.version == state.version):
                return CommitBatch((ev.Release(by="cessation", at=context.now),))
            if context.since("cessation", obj) is None:
                return SendCall(Cessation(obj=obj, version=state.version))
            question = escalate(context, "held", str(hold.at), hold.at)
            if question is None and context.is_due("cessation", obj, context.timing.poll_ns):
                return SendCall(Cessation(obj=obj, version=state.version))
    return escalate(context, "held", str(hold.at), hold.at) or Wait(context.now + context.timing.poll_ns)


def escalation_events(context: DecisionContext, kind: EscalationKind, subject: str) -> tuple[JobEvent, ...]:
    """Return the question as an event, whatever was asked before."""
    if SupervisorBug.SILENT_WAIT in context.bugs:
        return ()
    number = 1 + sum(
        1 for asked in context.state.escalations.values() if (asked.kind, asked.subject) == (kind, subject)
    )
    return (ev.EscalationRaised(id=f"{kind}/{subject}/{number}", kind=kind, subject=subject, at=context.now),)


def escalate(context: DecisionContext, kind: EscalationKind, subject: str, since: int | None) -> Decision | None:
    """Ask the operator about a condition that has lasted, unless the question is open or was answered lately."""
    if since is None:
        return None
    for asked in context.state.escalations.values():
        if (asked.kind, asked.subject) == (kind, subject):
            if asked.answered_at is None:
                return None
            since = max(since, asked.answered_at)
    question = escalation_events(context, kind, subject) if context.now - since >= context.timing.esc_age_ns else ()
    return CommitBatch(question) if question else None
