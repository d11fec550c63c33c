"""The planted bugs that add a decision. Each function returns nothing unless its bug is switched on."""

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
    if view and view.alive and view.gated and context.is_due("open", view.obj, context.timing.open_retry_ns):
        return SendCall(Open(obj=view.obj, version=context.state.version))
    return None


def resends_start(context: DecisionContext, attempt: Attempt) -> bool:
    """Return whether a Start without an answer is sent again."""
    if SupervisorBug.RESEND_START not in context.bugs:
        return False
    ago = context.since("start", f"{attempt.submission}/{attempt.number}")
    waited = context.now - (attempt.deadline - context.timing.start_wait_ns) if ago is None else ago
    return waited >= _RESEND_AFTER_NS


def local_choice(context: DecisionContext, submission: Submission, seen: list[KnownObject]) -> Decision | None:
    """Prefer the own object, and stop the others before the choice is recorded."""
    if SupervisorBug.LOCAL_CHOICE not in context.bugs:
        return None
    chosen = next(
        (known for known in seen if submission.attempts[known.attempt - 1].by == context.incarnation),
        min(seen, key=lambda known: known.attempt),
    )
    for known in seen:
        if known is not chosen and context.since("stop", known.obj) is None:
            return SendCall(Stop(obj=known.obj, version=context.state.version))
    return CommitBatch((ev.ObjectChosen(submission=submission.number, obj=chosen.obj),))


def second_choice(context: DecisionContext, submission: Submission) -> Decision | None:
    """Give up the canonical object when a duplicate appears."""
    if not context.bugs or submission.canonical is None or submission.over:
        return None
    canonical = context.state.objects[submission.canonical]
    seen = [
        known
        for known in context.state.objects.values()
        if known.submission == submission.number and known.role == "seen"
    ]
    if SupervisorBug.RETIRE_CANONICAL in context.bugs and seen and canonical.role == "canonical":
        return CommitBatch(tuple(ev.ObjectRetired(obj=known.obj, at=context.now) for known in (canonical, *seen[:-1])))
    newer = [known for known in seen if known.attempt > canonical.attempt]
    if SupervisorBug.RECHOOSE_CANONICAL in context.bugs and newer and not submission.open_authorised:
        return CommitBatch((ev.ObjectChosen(submission=submission.number, obj=newer[-1].obj),))
    return None


def early_stop(context: DecisionContext, canonical: KnownObject) -> Decision | None:
    """Stop an object on a lost node before this is recorded."""
    if SupervisorBug.STOP_BEFORE_FENCE in context.bugs and context.is_due(
        "stop", canonical.obj, context.timing.stop_retry_ns
    ):
        return SendCall(Stop(obj=canonical.obj, version=context.state.version))
    return None
