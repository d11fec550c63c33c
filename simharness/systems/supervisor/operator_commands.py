"""The commands and answers of an operator (§6.2 of the design): pure functions that return the batch to commit, or a refusal.

A refused command commits nothing. Whether it is refused is what `apply` says of its batch, so that there is one table of rules.
"""

from collections.abc import Callable, Mapping
from typing import Final, Literal

import msgspec

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import NO_BUGS, Bugs, JobSpec, spec_errors
from simharness.systems.supervisor.events import Answer, Batch, EscalationKind, JobEvent
from simharness.systems.supervisor.record_transitions import Illegal, apply
from simharness.systems.supervisor.state import Escalation, JobState

Command = Literal["cancel", "hold", "release", "requeue", "resubmit", "give_up"]
COMMANDS: Final[tuple[Command, ...]] = ("cancel", "hold", "release", "requeue", "resubmit", "give_up")


class Refusal(msgspec.Struct, frozen=True, kw_only=True):
    """Why a command or an answer was refused, in one line."""

    asked: str
    rule: str

    def __str__(self) -> str:
        return f"{self.asked} refused: {self.rule}"


def declare(spec: JobSpec) -> Batch:
    """Return the first batch of a record.

    Raises:
        ValueError: If the declaration is wrong; one line a mistake.
    """
    errors = spec_errors(spec)
    if errors:
        raise ValueError("\n".join(f"{field}: {rule}" for field, rule in errors))
    return (
        ev.JobDeclared(
            job=spec.job,
            shape=spec.shape,
            policy=spec.policy,
            shared=spec.shared,
            abandon=spec.abandon,
            timing=spec.timing,
        ),
    )


def command(state: JobState, asked: Command, now: int, bugs: Bugs = NO_BUGS) -> Batch | Refusal:
    """Return what a command commits at the version of `state`, or why it is refused."""
    return _batch_or_refusal(state, asked, _COMMANDS[asked](state, now), bugs)


def answers(kind: EscalationKind) -> tuple[Answer, ...]:
    """Return the answers that a question of this kind takes."""
    return tuple(_ANSWERS[kind])


def answer(state: JobState, escalation_id: str, given: Answer, now: int, bugs: Bugs = NO_BUGS) -> Batch | Refusal:
    """Return what an answer commits at the version of `state`, or why it is refused."""
    question = state.escalations.get(escalation_id)
    asked = f"answer {given} to {escalation_id}"
    if question is None:
        return Refusal(asked=asked, rule="no such question")
    consequence = _ANSWERS[question.kind].get(given)
    if consequence is None:
        return Refusal(
            asked=asked, rule=f"a question of kind {question.kind} takes {', '.join(_ANSWERS[question.kind])}"
        )
    if given != "moot" and _is_over(state, question):
        return Refusal(asked=asked, rule="the question is about something that is over; its answer is moot")
    answered = ev.EscalationAnswered(id=escalation_id, answer=given, at=now)
    return _batch_or_refusal(state, asked, (answered, *consequence(state, question, now)), bugs)


def _is_over(state: JobState, question: Escalation) -> bool:
    """Return whether a question is about an earlier hold or submission, so that its answer would act on the present one."""
    if question.kind == "held":
        return state.hold is None or str(state.hold.at) != question.subject
    return question.kind == "launch_exhausted" and (
        state.current is None or str(state.current.number) != question.subject
    )


def _batch_or_refusal(state: JobState, asked: str, batch: Batch, bugs: Bugs) -> Batch | Refusal:
    for event in batch:
        try:
            state = apply(state, event, bugs)
        except Illegal as illegal:
            return Refusal(asked=asked, rule=illegal.rule)
    return batch


def _give_up(state: JobState, now: int) -> Batch:
    unresolved = (
        ev.AttemptAbandoned(submission=attempt.submission, attempt=attempt.number, by="person")
        for attempt in state.unresolved()
    )
    return (*unresolved, ev.GiveUp(at=now))


_COMMANDS: Final[Mapping[Command, Callable[[JobState, int], Batch]]] = {
    "cancel": lambda _state, now: (ev.CancelRequested(at=now),),
    "hold": lambda _state, now: (ev.Hold(by="person", why="person", at=now),),
    "release": lambda _state, now: (ev.Release(by="person", at=now),),
    "requeue": lambda _state, now: (ev.RequeueRequested(at=now),),
    "resubmit": lambda _state, now: (ev.ResubmitRequested(at=now),),
    "give_up": _give_up,
}


def _nothing(_state: JobState, _question: Escalation, _now: int) -> Batch:
    return ()


def _abandon(_state: JobState, question: Escalation, _now: int) -> Batch:
    submission, attempt = question.subject.split("/")
    return (ev.AttemptAbandoned(submission=int(submission), attempt=int(attempt), by="person"),)


def _gone(_state: JobState, question: Escalation, now: int) -> Batch:
    return (ev.ObjectGone(obj=question.subject, at=now),)


def _single_event(event: Callable[[int], JobEvent]) -> Callable[[JobState, Escalation, int], Batch]:
    return lambda _state, _question, now: (event(now),)


_ANSWERS: Final[Mapping[EscalationKind, Mapping[Answer, Callable[[JobState, Escalation, int], Batch]]]] = {
    "start_unresolved": {"abandon": _abandon, "moot": _nothing},
    "held": {"release": _single_event(lambda now: ev.Release(by="person", at=now)), "moot": _nothing},
    "launch_exhausted": {
        "resubmit": _single_event(lambda now: ev.ResubmitRequested(at=now)),
        "give_up": lambda state, _question, now: _give_up(state, now),
        "moot": _nothing,
    },
    "stop_stuck": {"node_confirmed_dead": _nothing, "checked": _nothing, "moot": _nothing},
    "call_stuck": {"checked": _nothing, "moot": _nothing},
    "object_missing": {"confirmed_gone": _gone, "checked": _nothing, "moot": _nothing},
}
