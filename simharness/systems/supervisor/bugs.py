"""The planted bugs that add a decision. Each function returns nothing unless its bug is switched on."""

from typing import Final

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import SECOND, SupervisorBug
from simharness.systems.supervisor.effects import Open, Stop
from simharness.systems.supervisor.state import Attempt, Obj, Submission
from simharness.systems.supervisor.steps import Commit, Decision, Look, Send

_RESEND_AFTER_NS: Final = 20 * SECOND


def open_in_cleanup(look: Look) -> Decision | None:
    """Open the canonical object although the job is over."""
    if SupervisorBug.OPEN_IGNORES_CANCEL not in look.bugs or look.s.current is None:
        return None
    canon = look.s.current.canon
    view = None if canon is None else look.view(canon)
    if view and view.alive and view.gated and look.due("open", view.obj, look.timing.open_retry_ns):
        return Send(Open(obj=view.obj, version=look.s.version))
    return None


def resends_start(look: Look, attempt: Attempt) -> bool:
    """Tell whether a Start without an answer is sent again."""
    if SupervisorBug.RESEND_START not in look.bugs:
        return False
    ago = look.since("start", f"{attempt.n}/{attempt.a}")
    waited = look.now - (attempt.deadline - look.timing.start_wait_ns) if ago is None else ago
    return waited >= _RESEND_AFTER_NS


def local_choice(look: Look, sub: Submission, seen: list[Obj]) -> Decision | None:
    """Prefer the own object, and stop the others before the choice is recorded."""
    if SupervisorBug.LOCAL_CHOICE not in look.bugs:
        return None
    chosen = next((o for o in seen if sub.attempts[o.a - 1].by == look.me), min(seen, key=lambda o: o.a))
    for o in seen:
        if o is not chosen and look.since("stop", o.obj) is None:
            return Send(Stop(obj=o.obj, version=look.s.version))
    return Commit((ev.ObjectChosen(n=sub.n, obj=chosen.obj),))


def second_choice(look: Look, sub: Submission) -> Decision | None:
    """Give up the canonical object when a duplicate appears."""
    if not look.bugs or sub.canon is None or sub.over:
        return None
    canon = look.s.objs[sub.canon]
    seen = [o for o in look.s.objs.values() if o.n == sub.n and o.role == "seen"]
    if SupervisorBug.RETIRE_CANONICAL in look.bugs and seen and canon.role == "canonical":
        return Commit(tuple(ev.ObjectRetired(obj=o.obj, at=look.now) for o in (canon, *seen[:-1])))
    newer = [o for o in seen if o.a > canon.a]
    if SupervisorBug.RECHOOSE_CANONICAL in look.bugs and newer and not sub.open_authorised:
        return Commit((ev.ObjectChosen(n=sub.n, obj=newer[-1].obj),))
    return None


def early_stop(look: Look, canon: Obj) -> Decision | None:
    """Stop an object on a lost node before this is recorded."""
    if SupervisorBug.STOP_BEFORE_FENCE in look.bugs and look.due("stop", canon.obj, look.timing.stop_retry_ns):
        return Send(Stop(obj=canon.obj, version=look.s.version))
    return None
