"""The input and the result of a decision, and the steps that running and cleaning up share (§5.3 of the design)."""

from collections.abc import Iterable
from typing import Final

import msgspec

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import Bugs, SupervisorBug, Timing
from simharness.systems.supervisor.effects import BackendCall, BoundedCall, Cessation, ClearBit, Find, Stop, View
from simharness.systems.supervisor.events import Batch, EscalationKind, Event
from simharness.systems.supervisor.local_view import FindEvidence, LocalView
from simharness.systems.supervisor.state import Call, Obj, State, condemned_at, requeue_in_flight


class Commit(msgspec.Struct, frozen=True):
    """Append this batch at the version that was read."""

    batch: Batch


class Send(msgspec.Struct, frozen=True):
    """Make this backend call. `then` is committed after it: only the bug DEADLINE_AFTER_SEND has any."""

    call: BackendCall
    then: Batch = ()


class Resolve(msgspec.Struct, frozen=True):
    """Find the checkpoint to resume from."""


class Wait(msgspec.Struct, frozen=True):
    """Look again at `until_ns`."""

    until_ns: int


class Done(msgspec.Struct, frozen=True):
    """The record is closed."""


Decision = Commit | Send | Resolve | Wait | Done


STALE_POLLS: Final = 4
"""How many polls the bug STALE_FIND_EVIDENCE lives on one Find."""


class Look:
    """All that one decision looks at. `found`: the Find that counts, if any."""

    def __init__(self, s: State, ob: LocalView, evidence: FindEvidence | None, now: int, me: str, bugs: Bugs) -> None:
        self.s, self.ob, self.found, self.now, self.me, self.bugs = s, ob, evidence, now, me, bugs

    @property
    def timing(self) -> Timing:
        """The job's periods and bounds."""
        return self.s.declared.timing

    def is_own(self, by: str) -> bool:
        """Tell whether this incarnation is the one that an authorisation names (R2)."""
        if SupervisorBug.NAME_WITHOUT_INCARNATION in self.bugs:
            return by.partition(".")[0] == self.me.partition(".")[0]
        return by == self.me

    def since(self, op: str, obj: str) -> int | None:
        """Return how long ago an operation on an object was sent, or None if it never was."""
        at = self.ob.last.get((op, obj))
        return None if at is None else self.now - at

    def due(self, op: str, obj: str, retry_ns: int) -> bool:
        """Tell whether an operation on an object may be sent (again)."""
        ago = self.since(op, obj)
        return ago is None or ago >= retry_ns

    def waiting_since(self, recorded: int | None) -> int | None:
        """Return when a wait began that the record knows, or None if it has not begun."""
        if recorded is not None and SupervisorBug.WAITS_START_ANEW in self.bugs:
            return max(recorded, self.ob.first_look or 0)
        return recorded

    def view(self, obj: str) -> View | None:
        """Return what the evidence shows of an object; absence is no evidence (R7)."""
        assert self.found is not None
        view = self.found.views.get(obj)
        return GONE if view is None and SupervisorBug.ABSENT_MEANS_ENDED in self.bugs else view

    def ended(self, view: View) -> bool:
        """Tell whether an object is shown ended."""
        unseen = SupervisorBug.FENCE_WITHOUT_VERIFY in self.bugs and view.lost
        return not view.alive or (unseen and self.since("stop", view.obj) is not None)

    @property
    def is_stale(self) -> bool:
        """Whether the backend should be asked again (R6).

        Each answer is used at least once, however late it came. Otherwise a slow backend would never be read.
        """
        polls = STALE_POLLS if SupervisorBug.STALE_FIND_EVIDENCE in self.bugs else 1
        return self.found is None or (not self.ob.unread and self.now - self.found.start >= polls * self.timing.poll_ns)

    def bit(self, view: View) -> bool:
        """Tell whether an object is shown with its requeue bit set."""
        return view.bit and SupervisorBug.IGNORE_REQUEUE_BIT not in self.bugs


GONE: Final = View(obj="", n=0, a=0, alive=False, gated=False, state="ended", cause="lost")
"""The view of an object that no longer exists."""


def find_if_stale(look: Look) -> Decision | None:
    """Look at the backend, unless that was done at this version not long ago."""
    return Send(Find(version=look.s.version)) if look.is_stale else None


def known_question(look: Look) -> Decision | None:
    """Ask about a cause that the record shows by itself, also while the backend does not answer (R21).

    An answer may end two of these causes, so they wait for one. Restarts may cut off every look at the backend, so after twice the
    time the question comes without an answer.
    """
    s, sub = look.s, look.s.current
    if SupervisorBug.SILENT_IN_OUTAGE in look.bugs and (look.found is None or look.ob.unanswered):
        return None
    patience = 0 if look.ob.unanswered else look.timing.esc_age_ns
    if s.declared.abandon == "manual":
        for attempt in s.unresolved():
            since = attempt.deadline + (patience if look.is_stale else 0)
            question = escalate(look, "start_unresolved", f"{attempt.n}/{attempt.a}", since)
            if question is not None:
                return question
    if s.outcome is not None:
        return None
    if sub is not None and sub.exhausted_at is not None and not s.resubmit:
        return escalate(look, "launch_exhausted", str(sub.n), sub.exhausted_at)
    if s.hold is None:
        return None
    return escalate(look, "held", str(s.hold.at), s.hold.at + (patience if _ceasing(s) else 0))


def rest(look: Look, *wakes: int) -> Wait:
    """Wait for the next poll, or for the earliest instant at which something falls due."""
    s, timing = look.s, look.timing
    fences = [_fence(look, call) + 1 for call in s.open_calls()]
    return Wait(min(at for at in (look.now + timing.poll_ns, *wakes, *fences) if at > look.now))


def bounded(s: State, call: Call | ev.CallAuthorised) -> BoundedCall:
    """Return the call that the record authorises, with the record's deadline."""
    return BoundedCall(cid=call.cid, kind=call.kind, obj=call.obj, deadline_ns=call.deadline, version=s.version)


def calls(look: Look) -> Decision | None:
    """Send the own call that waits for it, once; close by the fence those that can have no effect any more (R8)."""
    s = look.s
    pending = s.open_calls()
    if s.cancelled_at is None and s.outcome is None:
        for call in pending:
            if look.is_own(call.by) and call.cid not in look.ob.sent:
                return Send(bounded(s, call))
    past = [(call.cid, _end_of(look, call)) for call in pending if look.now > _fence(look, call)]
    closed = tuple(ev.CallClosed(cid=cid, how=how) for cid, how in past if how is not None)
    return Commit(closed) if closed else None


def _fence(look: Look, call: Call) -> int:
    """Return when a call can still have an effect for the last time."""
    return call.deadline + look.timing.call_bound_ns


def _end_of(look: Look, call: Call) -> ev.CallEnd | None:
    """Return how a call ended that can have no effect any more, or None if a Find must show first whether a requeue had one."""
    if call.runs is None or call.kind != "requeue" or not look.s.keeps(call.obj):
        return "fenced"
    if look.found is None or look.found.start <= _fence(look, call):
        return None
    view = look.found.views.get(call.obj)
    if view is None:  # it may be listed again soon (R7)
        return "fenced" if look.now > _fence(look, call) + look.timing.esc_age_ns else None
    return "missed" if view.runs == call.runs else "fenced"


def stop_and_verify(look: Look, objects: Iterable[Obj]) -> Decision | None:
    """Stop what lives, clear what could live again, and record what has ended for good (R9, R22); see to open attempts."""
    verified: list[Event] = []
    question: Decision | None = None
    again: Decision | None = None
    for o in objects:
        if o.verified:
            continue
        view = look.view(o.obj)
        if view is None:  # R7
            question = question or escalate(look, "object_missing", o.obj, look.waiting_since(o.absent_since))
        elif not look.ended(view):
            stop = Send(Stop(obj=o.obj, version=look.s.version))
            if o.stopping_since is None:
                return stop
            early = SupervisorBug.STOP_STUCK_AT_ONCE in look.bugs
            since = condemned_at(look.s, o) if early else look.waiting_since(o.stopping_since)
            question = question or escalate(look, "stop_stuck", o.obj, since)
            if look.due("stop", o.obj, look.timing.stop_retry_ns):
                again = again or stop
        elif requeue_in_flight(look.s, o.obj, look.bugs):
            continue
        elif look.bit(view):
            step = clear_bit(look, view)
            if step:
                return step
        else:
            verified.append(ev.StopVerified(obj=o.obj, at=look.now))
    # A slow supervisor always has a Stop to repeat, so questions come first.
    return Commit(tuple(verified)) if verified else question or attempts(look) or again


def clear_bit(look: Look, view: View) -> Decision | None:
    """Take back the permission to requeue an object, now and then until it is seen clear (R22)."""
    if look.due("clearbit", view.obj, look.timing.bit_retry_ns):
        return Send(ClearBit(obj=view.obj, version=look.s.version))
    return None


def attempts(look: Look) -> Decision | None:
    """Give up waiting for Starts that are past their deadline, unless an operator decides that."""
    assert look.found is not None
    if look.s.declared.abandon == "manual":
        return None
    past = [attempt for attempt in look.s.unresolved() if look.found.start > attempt.deadline]
    return (
        Commit(tuple(ev.AttemptAbandoned(n=earlier.n, a=earlier.a, by="policy") for earlier in past)) if past else None
    )


def _ceasing(s: State) -> str | None:
    """Return the object of the old run if the hold ends by itself when no process of that run is left, else None (R20)."""
    sub = s.current
    shared = s.hold is not None and s.hold.why == "shared" and s.declared.shape == "slurm"
    return sub.canon if shared and sub is not None and sub.ended is not None else None


def held_wait(look: Look) -> Decision:
    """Wait for the end of the hold; a hold for shared checkpoints ends when the old run's processes are gone (R20)."""
    s, hold, obj = look.s, look.s.hold, _ceasing(look.s)
    assert hold is not None
    if obj is not None:
        anyhow = SupervisorBug.CESSATION_BEFORE_FENCE in look.bugs
        if anyhow or s.objs[obj].verified:
            answer = look.ob.cess
            if answer and answer.ceased and answer.obj == obj and (anyhow or answer.version == s.version):
                return Commit((ev.Release(by="cessation", at=look.now),))
            if look.since("cessation", obj) is None:
                return Send(Cessation(obj=obj, version=s.version))
            question = escalate(look, "held", str(hold.at), hold.at)
            if question is None and look.due("cessation", obj, look.timing.poll_ns):
                return Send(Cessation(obj=obj, version=s.version))
    return escalate(look, "held", str(hold.at), hold.at) or Wait(look.now + look.timing.poll_ns)


def put_question(look: Look, kind: EscalationKind, subject: str) -> tuple[Event, ...]:
    """Return the question as an event, whatever was asked before."""
    if SupervisorBug.SILENT_WAIT in look.bugs:
        return ()
    number = 1 + sum(1 for asked in look.s.escalations.values() if (asked.kind, asked.subject) == (kind, subject))
    return (ev.EscalationRaised(id=f"{kind}/{subject}/{number}", kind=kind, subject=subject, at=look.now),)


def escalate(look: Look, kind: EscalationKind, subject: str, since: int | None) -> Decision | None:
    """Ask the operator about a condition that has lasted, unless the question is open or was answered lately (R21)."""
    if since is None:
        return None
    for asked in look.s.escalations.values():
        if (asked.kind, asked.subject) == (kind, subject):
            if asked.answered_at is None:
                return None
            since = max(since, asked.answered_at)
    question = put_question(look, kind, subject) if look.now - since >= look.timing.esc_age_ns else ()
    return Commit(question) if question else None
