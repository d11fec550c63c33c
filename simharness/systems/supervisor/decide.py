"""The next step of a supervisor (§5.3 of the design): a pure function of the record, its own memory and the clock.

Rules are tried in order and the first that applies wins. Names R1 to R22 are the protocol rules of §4.3. A function of `bugs.py`
does nothing unless its planted bug is switched on.
"""

from typing import Final

from simharness.systems.supervisor import bugs as planted
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import NO_BUGS, SECOND, Bugs, SupervisorBug
from simharness.systems.supervisor.effects import (
    Open,
    Start,
    View,
)
from simharness.systems.supervisor.events import Batch, CallKind
from simharness.systems.supervisor.local_view import LocalView, is_news
from simharness.systems.supervisor.state import (
    Obj,
    State,
    Submission,
    barring_calls,
    is_clean,
    is_condemned,
)
from simharness.systems.supervisor.steps import (
    GONE,
    Commit,
    Decision,
    Done,
    Look,
    Resolve,
    Send,
    Wait,
    bounded,
    calls,
    clear_bit,
    escalate,
    find_if_stale,
    held_wait,
    known_question,
    put_question,
    rest,
    stop_and_verify,
)

UNDECLARED_WAIT_NS: Final = SECOND
"""How long to wait for the declaration of a job: nothing says yet how often to look."""


def next_step(s: State, ob: LocalView, now: int, me: str, bugs: Bugs = NO_BUGS) -> Decision:
    """Return what incarnation `me` does next.

    Args:
        s: The record as just read.
        ob: The incarnation's memory; it is not changed.
        now: The instant, in ns.
        me: Name of the incarnation.
        bugs: Rules switched off.
    """
    if s.settled:
        return Done()
    if s.spec is None:
        return Wait(now + UNDECLARED_WAIT_NS)
    facts = tuple(fact for fact in ob.facts if is_news(s, fact))
    if facts:
        return Commit(facts)
    evidence = ob.find
    if evidence and evidence.version != s.version and SupervisorBug.STALE_FIND_EVIDENCE not in bugs:
        evidence = None
    look = Look(s, ob, evidence, now, me, bugs)
    new = _new_objects(look) + _changed_listings(look)
    if new:
        return Commit(new)
    if s.cancelled_at is not None and s.outcome is None:
        return Commit((ev.OutcomeDecided(state="cancelled", cause="cancel", at=now),))
    return known_question(look) or (_cleanup(look) if s.outcome else _running(look))


def _new_objects(look: Look) -> Batch:
    """Return what the evidence shows for the first time. The adapter has left out what is not this job's (B8)."""
    s = look.s
    views = look.found.views.values() if look.found else ()
    return tuple(
        ev.ObjectSeen(job=s.declared.job, n=view.n, a=view.a, obj=view.obj)
        for view in views
        if view.obj not in s.objs and view.n <= len(s.subs) and view.a <= len(s.sub(view.n).attempts)
    )


def _changed_listings(look: Look) -> Batch:
    """Return which known objects the evidence lists no more, or again. Absence only times a question (R7)."""
    if look.found is None:
        return ()
    changes: list[ev.Event] = []
    since = look.found.start if SupervisorBug.ABSENT_SINCE_ASKED in look.bugs else look.now
    remembered = SupervisorBug.ABSENCE_REMEMBERED in look.bugs
    for o in look.s.objs.values():
        listed = o.obj in look.found.views
        # Two sources of listings may never agree, and each change in the record asks for a new Find.
        if not listed and look.found.start - look.ob.listed.get(o.obj, -look.timing.poll_ns) < look.timing.poll_ns:
            continue
        if not o.verified and listed == (o.absent_since is not None) and not (listed and remembered):
            changes.append(ev.ObjectListed(obj=o.obj) if listed else ev.ObjectAbsent(obj=o.obj, at=since))
    return tuple(changes)


# --- after the outcome -----------------------------------------------------------------------------------------------


def _cleanup(look: Look) -> Decision:
    """Stop, verify and fence everything, then close the record (R14)."""
    s, now = look.s, look.now
    unwanted = [o for o in s.objs.values() if o.role == "seen"]
    if unwanted:
        return Commit(tuple(ev.ObjectRetired(obj=o.obj, at=now) for o in unwanted))
    step = calls(look) or find_if_stale(look) or planted.open_in_cleanup(look)
    step = step or stop_and_verify(look, s.objs.values())
    if step:
        return step
    if not (is_clean(s, look.bugs) and _nothing_listed_lives(look)):
        return rest(look)
    if s.cancelled_at is None or s.cleanup_completed:
        return Commit((ev.Settled(at=now),))
    return _report_cleanup(look)


def _nothing_listed_lives(look: Look) -> bool:
    if SupervisorBug.VERIFIED_STOPPED_AS_EVIDENCE in look.bugs:
        return True
    assert look.found is not None
    return all(look.ended(view) and not look.bit(view) for view in look.found.views.values())


def _report_cleanup(look: Look) -> Decision:
    """Report the clean-up after a second clean Find, far enough from the first for a new object to be listed (R14)."""
    report = Commit((ev.CleanupCompleted(at=look.now),))
    if SupervisorBug.SINGLE_CANCEL_SWEEP in look.bugs:
        return report
    since = look.waiting_since(look.s.clean_since)
    if since is None:
        return Commit((ev.CleanupSeen(at=look.now),))
    assert look.found is not None
    return report if look.found.start - since >= look.timing.settle_gap_ns else rest(look)


# --- while the job is to run -----------------------------------------------------------------------------------------


def _running(look: Look) -> Decision:
    s, now, sub = look.s, look.now, look.s.current
    if sub is None:
        first = Commit((ev.SubmissionAuthorised(n=1, resume=0, why="first", at=now),))
        return find_if_stale(look) or held_wait(look) if s.hold else first
    step = calls(look) or planted.second_choice(look, sub)
    if step:
        return step
    unwanted = [o for o in s.objs.values() if o.role == "seen" and (o.n != sub.n or sub.over or sub.canon is not None)]
    if unwanted:  # R4: the record condemns first
        return Commit(tuple(ev.ObjectRetired(obj=o.obj, at=now) for o in unwanted))
    if sub.over:
        return _over(look, sub)
    return _launch(look, sub) if sub.canon is None else _keep(look, sub, s.objs[sub.canon])


def _stop_condemned(look: Look) -> Decision | None:
    """Look at the backend if that is due, and see to the end of what may be stopped."""
    condemned = (o for o in look.s.objs.values() if not o.verified and is_condemned(look.s, o, look.bugs))
    return find_if_stale(look) or stop_and_verify(look, condemned)


def _over(look: Look, sub: Submission) -> Decision:
    """Decide what follows a submission that is over."""
    s, now = look.s, look.now
    step = _stop_condemned(look)
    if step:
        return step
    if sub.exhausted_at is not None and not s.resubmit:
        return rest(look)
    if s.hold:
        return held_wait(look)
    if sub.n == look.timing.max_submissions:
        return Commit((ev.OutcomeDecided(state="failed", cause="recovery_exhausted", at=now),))
    if sub.ended is not None and not sub.hold_served and _recovery(s, sub.ended) == "hold":
        return _policy_hold(look, sub.ended)
    checkpoint = look.ob.ckpt
    remembered = SupervisorBug.RESUME_REMEMBERED in look.bugs
    if checkpoint is None or (checkpoint.version != s.version and not remembered):
        return Resolve()
    why = "resubmit" if s.resubmit or sub.ended is None else sub.ended
    resume = max(checkpoint.step, sub.resume)
    return Commit((ev.SubmissionAuthorised(n=sub.n + 1, resume=resume, why=why, at=now),))


def _recovery(s: State, cause: str) -> str:
    """Return the rule for a lost submission. Shared checkpoints make every recovery wait."""
    if s.declared.shared:
        return "hold"
    policy = s.declared.policy
    return policy.preempted if cause == "preempted" else policy.node_lost


def _policy_hold(look: Look, cause: str) -> Decision:
    s, now = look.s, look.now
    if barring_calls(s, look.bugs, kind="release"):  # R11
        return rest(look)
    shared = s.declared.shared
    hold = ev.Hold(by="policy", why="shared" if shared else cause, at=now)
    waits_for_cessation = shared and s.declared.shape == "slurm"
    asked = () if waits_for_cessation else put_question(look, "held", str(now))  # R21
    return Commit((hold, *asked))


def _launch(look: Look, sub: Submission) -> Decision:
    """Get one object of the submission created and chosen."""
    s, now, timing = look.s, look.now, look.timing
    seen = [o for o in s.objs.values() if o.n == sub.n and o.role == "seen"]
    if seen:  # the object of the lowest attempt becomes canonical (R4)
        chosen = ev.ObjectChosen(n=sub.n, obj=min(seen, key=lambda o: o.a).obj)
        return planted.local_choice(look, sub, seen) or Commit((chosen,))
    attempt = sub.unresolved
    if attempt is not None:
        is_unsent = look.is_own(attempt.by) and (attempt.n, attempt.a) not in look.ob.sent  # R2
        if is_unsent or planted.resends_start(look, attempt):
            return Send(Start(n=sub.n, a=attempt.a, version=s.version))
        return _stop_condemned(look) or rest(look, attempt.deadline + 1)
    if s.hold:
        return _stop_condemned(look) or held_wait(look)
    if len(sub.attempts) >= timing.retry_bound and SupervisorBug.UNBOUNDED_ATTEMPTS not in look.bugs:
        return Commit((ev.LaunchExhausted(n=sub.n, at=now),))
    if sub.attempts and now <= sub.attempts[-1].deadline:  # it was refused: the scheduler may need some time
        return rest(look, sub.attempts[-1].deadline + 1)
    deadline = now + timing.start_wait_ns
    return Commit((ev.AttemptAuthorised(n=sub.n, a=len(sub.attempts) + 1, by=look.me, deadline=deadline),))


def _keep(look: Look, sub: Submission, canon: Obj) -> Decision:
    """Open the canonical object, keep it as the record wants it, and see how it ends."""
    s, now = look.s, look.now
    step = _stop_condemned(look)
    if step:
        return step
    # A fenced object may be verified and then purged before its end is recorded: verified is ended, listed or not (§5.2).
    view = look.view(canon.obj) or (GONE if canon.verified else None)
    if view is None:
        return escalate(look, "object_missing", canon.obj, look.waiting_since(canon.absent_since)) or rest(look)
    if look.ended(view):
        return _ended(look, sub, view)
    if sub.fenced:
        return rest(look)
    if view.lost and sub.open_authorised:
        return planted.early_stop(look, canon) or Commit((ev.FenceAuthorised(n=sub.n, obj=canon.obj, at=now),))
    if not sub.open_authorised:
        if s.hold and SupervisorBug.OPEN_WHILE_HELD not in look.bugs:
            return held_wait(look)
        return Commit((ev.OpenAuthorised(n=sub.n, obj=canon.obj),)) if _earlier_ended(look, sub) else rest(look)
    return _serve(look, view) or (held_wait(look) if s.hold else rest(look))


def _ended(look: Look, sub: Submission, view: View) -> Decision:
    """Record the end of the canonical object, and the outcome if the job ended with it."""
    cause = "node_lost" if sub.fenced and view.cause != "completed" else view.cause or "lost"
    ended = ev.SubmissionEnded(n=sub.n, cause=cause, at=look.now)
    if cause in ("preempted", "node_lost"):
        return Commit((ended,))
    state: ev.OutcomeState = "completed" if cause == "completed" else "failed"
    return Commit((ended, ev.OutcomeDecided(state=state, cause=cause, at=look.now)))


def _earlier_ended(look: Look, sub: Submission) -> bool:
    """Tell whether no earlier canonical object can run any more (R10)."""
    for before in look.s.subs[: sub.n - 1]:
        if before.canon is None:
            continue
        if not look.s.objs[before.canon].verified:
            return False
        view = look.view(before.canon)
        second_look = SupervisorBug.VERIFIED_STOPPED_AS_EVIDENCE not in look.bugs
        if second_look and view is not None and not look.ended(view):
            return False
    return True


def _serve(look: Look, view: View) -> Decision | None:
    """Bring the opened object in line with the record: its gate, its hold, a requeue, its requeue bit."""
    s, obj, timing = look.s, view.obj, look.timing
    if view.gated and not s.hold and look.due("open", obj, timing.open_retry_ns):
        return Send(Open(obj=obj, version=s.version))
    if s.declared.shape != "slurm":
        return None
    if barring_calls(s, look.bugs, obj=obj):
        return None
    if s.hold and view.state == "pending" and not view.held:
        return _authorise(look, "hold", view)
    if not s.hold and view.held:
        return _authorise(look, "release", view)
    if not s.hold and s.requeue_requested:
        return _authorise(look, "requeue", view)
    return clear_bit(look, view) if look.bit(view) else None  # R22


def _authorise(look: Look, kind: CallKind, view: View) -> Decision | None:
    """Put a bounded call and its deadline in the record, before it is sent (R1, R8). One that was refused is repeated later."""
    s, obj, deadline = look.s, view.obj, look.now + look.timing.call_window_ns
    refused = [
        other.deadline for other in s.calls.values() if (other.kind, other.obj, other.closed) == (kind, obj, "refused")
    ]
    if refused and look.now <= refused[-1]:
        return None
    cid = f"c{len(s.calls) + 1}"
    runs = view.runs if view.state == "running" else None
    call = ev.CallAuthorised(cid=cid, kind=kind, obj=obj, by=look.me, deadline=deadline, runs=runs)
    if SupervisorBug.DEADLINE_AFTER_SEND in look.bugs:
        return Send(bounded(s, call), (call,))
    return Commit((call,))
