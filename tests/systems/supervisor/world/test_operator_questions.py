"""Questions that come too early, too late, without a cause, and in time."""

import msgspec
import pytest

from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.backend import BackendObject
from simharness.systems.supervisor.config import SECOND
from simharness.systems.supervisor.state import JobState
from simharness.systems.supervisor.world.invariants import InvariantChecker, Violation
from simharness.systems.supervisor.world.operator_questions import MAX_ROUNDS, QuestionChecker
from tests.systems.supervisor.histories import CANCEL, E1, OBJ, P1, V1, outcome, state

RUNNING = state(*P1)
DUE = 180 * SECOND


def waits(*objects: BackendObject) -> QuestionChecker:
    """Return the judge of a run in which the scheduler has these objects."""
    return QuestionChecker(InvariantChecker(lambda batch: batch), lambda: objects)


def look(judge: QuestionChecker, at_s: int, *listed: str, answer_s: int | None = None, of: JobState = RUNNING) -> None:
    """Let a supervisor look, and learn of it at once or later."""
    judge.executed("sup0.0", effects.Find(version=of.version), at_s * SECOND)
    judge.answered("sup0.0", listed, of, (answer_s or at_s) * SECOND)


def missing(at: int) -> ev.EscalationRaised:
    """Return the question about the vanished object."""
    return ev.EscalationRaised(id=f"object_missing/{OBJ}/1", kind="object_missing", subject=OBJ, at=at)


def test_a_question_in_time() -> None:
    """It counts from the first answer that does not list the object."""
    judge = waits()
    look(judge, 5, OBJ)
    look(judge, 10, answer_s=40)
    judge.recorded(RUNNING, missing(40 * SECOND + DUE))
    assert judge.asked == [("object_missing", 40 * SECOND + DUE, 40 * SECOND + DUE)]


def test_an_early_question() -> None:
    """Neither the time before the answer counts, nor an absence that ended."""
    judge = waits()
    look(judge, 10, answer_s=40)
    with pytest.raises(Violation, match="1 ns early"):
        judge.recorded(RUNNING, missing(40 * SECOND + DUE - 1))
    for at_s in (50, 55):
        look(judge, at_s, OBJ)
    with pytest.raises(Violation, match="cause is not true"):
        judge.recorded(RUNNING, missing(40 * SECOND + DUE))


def test_an_object_is_stuck_since_its_first_stop() -> None:
    """Not since nobody needs it: while the scheduler did not answer, no Stop could be sent."""
    judge = waits()
    judge.executed("sup0.0", effects.Stop(obj=OBJ, version=0), 400 * SECOND)
    stuck = ev.EscalationRaised(id=f"stop_stuck/{OBJ}/1", kind="stop_stuck", subject=OBJ, at=400 * SECOND + DUE)
    judge.recorded(state(*E1), stuck)
    with pytest.raises(Violation, match="1 ns early"):
        judge.recorded(state(*E1), msgspec.structs.replace(stuck, at=stuck.at - 1))


def test_a_question_that_never_comes() -> None:
    """It is due, and supervisors go on looking."""
    judge = waits()
    look(judge, 10)
    for at_s in range(MAX_ROUNDS):
        look(judge, 200 + at_s)
    with pytest.raises(Violation, match="object_missing 1/1/1 is due"):
        look(judge, 300)


def test_an_absence_that_a_crash_has_hidden() -> None:
    """The supervisor that saw it first has crashed. The question counts from what the record says."""
    judge = waits()
    look(judge, 10)
    for at_s in range(2 * MAX_ROUNDS):
        look(judge, 200 + at_s, of=state(*P1, ev.ObjectAbsent(obj=OBJ, at=100 * SECOND)))


def test_an_open_question_is_not_due_again() -> None:
    """The operator may take some time to answer."""
    judge = waits()
    look(judge, 10)
    for at_s in range(2 * MAX_ROUNDS):
        look(judge, 200 + at_s, of=state(*P1, missing(0)))


def test_a_clean_up_that_is_never_reported() -> None:
    """Nothing is alive after a cancel, but no second Find ends the clean-up."""
    judge = waits()
    cancelled = state(*V1, CANCEL, outcome("cancelled"))
    for at_s in range(30 + MAX_ROUNDS):
        look(judge, at_s, of=cancelled)
    with pytest.raises(Violation, match="cleanup_completed job is due"):
        look(judge, 60, of=cancelled)


def test_the_report_of_a_clean_up_needs_two_finds() -> None:
    """The second one comes at least 30 s after the first."""
    judge = waits()
    cancelled = state(*V1, CANCEL, outcome("cancelled"))
    look(judge, 10, of=cancelled)
    with pytest.raises(Violation, match="clean-up is reported 1 ns early"):
        judge.recorded(cancelled, ev.CleanupCompleted(at=40 * SECOND - 1))
    judge.recorded(cancelled, ev.CleanupCompleted(at=40 * SECOND))
