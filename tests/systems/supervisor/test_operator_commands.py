"""The operator's commands and answers (§6.2 of the design): what they commit, and that a refused one changes no byte."""

import pytest

from simharness.systems.supervisor import effects, operator_commands
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import JobSpec, Timing
from simharness.systems.supervisor.events import JobEvent
from simharness.systems.supervisor.operator_commands import COMMANDS, Command, Refusal
from tests.systems.supervisor.histories import (
    A1,
    C1,
    CANCEL,
    E1,
    EXHAUSTED_1,
    HOLD,
    OBJ,
    P1,
    PK,
    D,
    History,
    call,
    outcome,
    state,
    submission,
)
from tests.systems.supervisor.rig import Rig

AT = 7


@pytest.mark.parametrize(
    ("history", "command", "batch"),
    [
        (P1, "cancel", (ev.CancelRequested(at=AT),)),
        (P1, "hold", (ev.Hold(by="person", why="person", at=AT),)),
        ((*P1, HOLD), "release", (ev.Release(by="person", at=AT),)),
        (P1, "requeue", (ev.RequeueRequested(at=AT),)),
        (E1, "resubmit", (ev.ResubmitRequested(at=AT),)),
        (C1, "give_up", (ev.GiveUp(at=AT),)),
        (A1, "give_up", (ev.AttemptAbandoned(submission=1, attempt=1, by="person"), ev.GiveUp(at=AT))),
    ],
)
def test_obeyed(history: History, command: Command, batch: tuple[JobEvent, ...]) -> None:
    """Each command commits its batch."""
    assert operator_commands.command(state(*history), command, AT) == batch


REFUSED: list[tuple[History, Command, str]] = [
    ((*P1, CANCEL), "cancel", "no cancel, no outcome"),
    ((*P1, HOLD), "hold", "not held"),
    ((*P1, call("release")), "hold", "no open release call"),
    (P1, "release", "held"),
    (PK, "requeue", "slurm only"),
    ((*P1, HOLD), "requeue", "no cancel, no outcome, not held"),
    (P1, "resubmit", "the current submission is over"),
    (P1, "give_up", "nothing is opened"),
    *(((*P1, outcome()), command, "no cancel, no outcome") for command in ("cancel", "hold", "give_up")),
]


@pytest.mark.parametrize(("history", "command", "rule"), REFUSED)
def test_refused(history: History, command: Command, rule: str) -> None:
    """A command that the record does not allow is one clear line."""
    refusal = operator_commands.command(state(*history), command, AT)
    assert refusal == Refusal(asked=command, rule=rule)
    assert str(refusal) == f"{command} refused: {rule}"


def test_every_command_is_refused_once_settled() -> None:
    """Nothing is asked of a closed record."""
    closed = state(*D, CANCEL, outcome("cancelled"), ev.CleanupCompleted(at=0), ev.Settled(at=0))
    for command in COMMANDS:
        refusal = operator_commands.command(closed, command, AT)
        assert isinstance(refusal, Refusal)


def test_a_refused_command_changes_no_byte() -> None:
    """The record's files are the same before and after a command that is refused."""
    rig = Rig(JobSpec(job="job", shape="slurm"), files=True)
    disk = rig.disks["record"]
    before = {name: disk.read(name) for name in disk.list()}
    for command in ("release", "requeue", "resubmit"):
        assert isinstance(operator_commands.command(rig.state(), command, AT), Refusal)
    assert {name: disk.read(name) for name in disk.list()} == before


def _asked(kind: ev.EscalationKind, subject: str) -> JobEvent:
    return ev.EscalationRaised(id=f"{kind}/{subject}/1", kind=kind, subject=subject, at=0)


UNRESOLVED, HELD, STUCK = _asked("start_unresolved", "1/1"), _asked("held", "0"), _asked("stop_stuck", OBJ)
NO_LAUNCH, MISSING = _asked("launch_exhausted", "1"), _asked("object_missing", OBJ)


@pytest.mark.parametrize(
    ("history", "question", "given", "more"),
    [
        (A1, UNRESOLVED, "abandon", (ev.AttemptAbandoned(submission=1, attempt=1, by="person"),)),
        (A1, UNRESOLVED, "moot", ()),
        ((*P1, HOLD), HELD, "release", (ev.Release(by="person", at=AT),)),
        (P1, HELD, "moot", ()),
        (EXHAUSTED_1, NO_LAUNCH, "resubmit", (ev.ResubmitRequested(at=AT),)),
        (EXHAUSTED_1, NO_LAUNCH, "give_up", (ev.GiveUp(at=AT),)),
        ((*EXHAUSTED_1, CANCEL), NO_LAUNCH, "moot", ()),
        (E1, STUCK, "node_confirmed_dead", ()),
        (E1, STUCK, "checked", ()),
        ((*E1, ev.ObjectAbsent(obj=OBJ, at=0)), MISSING, "confirmed_gone", (ev.ObjectGone(obj=OBJ, at=AT),)),
        (E1, MISSING, "checked", ()),
    ],
)
def test_answers(history: History, question: JobEvent, given: ev.Answer, more: tuple[JobEvent, ...]) -> None:
    """An answer closes its question and carries what follows from it, in one batch; `moot` only closes it."""
    assert isinstance(question, ev.EscalationRaised)
    answered = ev.EscalationAnswered(id=question.id, answer=given, at=AT)
    assert operator_commands.answer(state(*history, question), question.id, given, AT) == (answered, *more)
    assert given in operator_commands.answers(question.kind)


def test_answers_that_are_refused() -> None:
    """No such question, an answer of another kind, a question answered before, a consequence that is not legal."""
    s = state(*E1, STUCK)
    assert isinstance(operator_commands.answer(s, "held/0/1", "moot", AT), Refusal)
    refusal = operator_commands.answer(s, f"stop_stuck/{OBJ}/1", "release", AT)
    assert isinstance(refusal, Refusal)
    assert refusal.rule == "a question of kind stop_stuck takes node_confirmed_dead, checked, moot"
    twice = state(*E1, STUCK, ev.EscalationAnswered(id=f"stop_stuck/{OBJ}/1", answer="checked", at=0))
    assert isinstance(operator_commands.answer(twice, f"stop_stuck/{OBJ}/1", "checked", AT), Refusal)
    assert isinstance(operator_commands.answer(state(*P1, HELD), "held/0/1", "release", AT), Refusal)
    listed_again = operator_commands.answer(state(*E1, MISSING), f"object_missing/{OBJ}/1", "confirmed_gone", AT)
    assert isinstance(listed_again, Refusal)
    assert listed_again.rule == "no Find lists it"


def test_an_old_question_does_not_act_on_what_came_later() -> None:
    """A release ends the hold that the question was about, not the next one. The same holds for a submission."""
    again = state(*P1, HOLD, HELD, ev.Release(by="person", at=1), ev.Hold(by="person", why="person", at=2))
    refusal = operator_commands.answer(again, "held/0/1", "release", AT)
    assert isinstance(refusal, Refusal)
    assert refusal.rule == "the question is about something that is over; its answer is moot"
    assert not isinstance(operator_commands.answer(again, "held/0/1", "moot", AT), Refusal)
    second = state(*EXHAUSTED_1, NO_LAUNCH, ev.ResubmitRequested(at=1), submission(2))
    assert isinstance(operator_commands.answer(second, "launch_exhausted/1/1", "give_up", AT), Refusal)


def test_declarations_are_checked() -> None:
    """A wrong declaration is refused, one line a mistake, all of them together."""
    timing = Timing(visible_lag_ns=30 * 10**9, retry_bound=0, poll_ns=0)
    with pytest.raises(ValueError, match="poll_ns: must be at least 1") as caught:
        operator_commands.declare(JobSpec(job="a/b", shape="slurm", timing=timing))
    assert str(caught.value).splitlines() == [
        "timing.poll_ns: must be at least 1",
        "timing.retry_bound: must be at least 1",
        "timing.visible_lag_ns: must be less than settle_gap_ns",
        "job: a job's label is not empty and has no slash",
    ]


def test_a_person_needs_no_supervisor() -> None:
    """A command is committed by compare-and-append like everything else: the loser of a race commits nothing."""
    rig = Rig(JobSpec(job="job", shape="slurm"))
    batch = operator_commands.command(rig.state(), "hold", AT)
    assert not isinstance(batch, Refusal)
    assert rig.record.commit(effects.MemCommit(expected=1, batch=batch, mutation_id="p#1")) == effects.Committed(
        version=2
    )
    assert rig.record.commit(effects.MemCommit(expected=1, batch=batch, mutation_id="p#2")) == effects.Conflict()
    assert rig.record.commit(effects.MemCommit(expected=1, batch=batch, mutation_id="p#1")) == effects.Committed(
        version=2
    )
