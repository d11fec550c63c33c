"""Deliberately wrong decisions, which test that the simulation finds protocol bugs.

Most planted bugs only disable a condition, and live beside that condition. The bugs here need extra
logic, so `decide.py` calls them as hooks. Each hook returns None or False unless its bug is
enabled. `planted_bugs.py` lists all bugs and the invariants that should catch them.

Retried Start calls can create several scheduler objects for one submission of the job. A correct
supervisor records one of them as *canonical*, never changes that choice, and stops an object only
after the record allows it.
"""

from typing import Final

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import SECOND, SupervisorBug
from simharness.systems.supervisor.effects import Open, Stop
from simharness.systems.supervisor.state import Attempt, KnownObject, Submission
from simharness.systems.supervisor.steps import CommitBatch, Decision, DecisionContext, SendCall

_RESEND_AFTER_NS: Final = 20 * SECOND


def open_in_cleanup(context: DecisionContext) -> Decision | None:
    """Open the canonical object although the job is over."""
    if SupervisorBug.OPEN_IGNORES_CANCEL not in context.bugs or context.state.current is None:
        return None
    canonical = context.state.current.canonical
    view = None if canonical is None else context.view(canonical)
    if view is None or not (view.alive and view.gated):
        return None
    if not context.is_due("open", view.obj, context.timing.open_retry_ns):
        return None
    return SendCall(Open(obj=view.obj, version=context.state.version))


def resends_start(context: DecisionContext, attempt: Attempt) -> bool:
    """Return whether a Start without an answer is sent again."""
    if SupervisorBug.RESEND_START not in context.bugs:
        return False
    waited_ns = context.time_since_sent("start", f"{attempt.submission}/{attempt.number}")
    if waited_ns is None:
        # The attempt belongs to another process, so count from its authorisation.
        authorised_at = attempt.deadline - context.timing.start_wait_ns
        waited_ns = context.now - authorised_at
    return waited_ns >= _RESEND_AFTER_NS


def local_choice(context: DecisionContext, submission: Submission, candidates: list[KnownObject]) -> Decision | None:
    """Prefer the object that this process started, and stop the others before recording the choice."""
    if SupervisorBug.LOCAL_CHOICE not in context.bugs:
        return None
    started_here = [known for known in candidates if submission.attempts[known.attempt - 1].by == context.incarnation]
    chosen = started_here[0] if started_here else min(candidates, key=lambda known: known.attempt)
    for known in candidates:
        if known is not chosen and context.time_since_sent("stop", known.obj) is None:
            return SendCall(Stop(obj=known.obj, version=context.state.version))
    return CommitBatch((ev.ObjectChosen(submission=submission.number, obj=chosen.obj),))


def second_choice(context: DecisionContext, submission: Submission) -> Decision | None:
    """Give up the canonical object when a duplicate appears."""
    if not context.bugs or submission.canonical is None or submission.over:
        return None
    canonical = context.state.objects[submission.canonical]
    duplicates = [
        known
        for known in context.state.objects.values()
        if known.submission == submission.number and known.role == "seen"
    ]
    if SupervisorBug.RETIRE_CANONICAL in context.bugs and duplicates and canonical.role == "canonical":
        all_but_newest = (canonical, *duplicates[:-1])
        return CommitBatch(tuple(ev.ObjectRetired(obj=known.obj, at=context.now) for known in all_but_newest))
    newer = [known for known in duplicates if known.attempt > canonical.attempt]
    if SupervisorBug.RECHOOSE_CANONICAL in context.bugs and newer and not submission.open_authorised:
        return CommitBatch((ev.ObjectChosen(submission=submission.number, obj=newer[-1].obj),))
    return None


def early_stop(context: DecisionContext, canonical: KnownObject) -> Decision | None:
    """Stop an object on a lost node before the record has given up on its submission."""
    if SupervisorBug.STOP_BEFORE_FENCE not in context.bugs:
        return None
    if not context.is_due("stop", canonical.obj, context.timing.stop_retry_ns):
        return None
    return SendCall(Stop(obj=canonical.obj, version=context.state.version))
