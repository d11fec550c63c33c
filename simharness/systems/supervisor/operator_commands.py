"""Turn an operator's commands and answers into events for the job's record.

The operator controls a job by appending to the same event log that the supervisors read. These pure
functions return the batch of events to commit, or a `Refusal`. The caller must commit the batch at
the version of the `state` that it passed in.

To decide whether a request is allowed, we try its events with `record_transitions.apply`, so the
rules are not duplicated here. The answer `moot` closes a question without any other effect.
"""

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import NO_BUGS, Bugs, JobSpec, spec_errors
from simharness.systems.supervisor.events import Answer, Batch, EscalationKind
from simharness.systems.supervisor.record_transitions import Illegal, apply
from simharness.systems.supervisor.state import Escalation, JobState

Command = Literal["cancel", "hold", "release", "requeue", "resubmit", "give_up"]
COMMANDS: Final[tuple[Command, ...]] = ("cancel", "hold", "release", "requeue", "resubmit", "give_up")


_ANSWERS: Final[Mapping[EscalationKind, tuple[Answer, ...]]] = {
    "start_unresolved": ("abandon", "moot"),
    "held": ("release", "moot"),
    "launch_exhausted": ("resubmit", "give_up", "moot"),
    "stop_stuck": ("node_confirmed_dead", "checked", "moot"),
    "call_stuck": ("checked", "moot"),
    "object_missing": ("confirmed_gone", "checked", "moot"),
}


class Refusal(msgspec.Struct, frozen=True, kw_only=True):
    """Why a command or an answer was refused, in one line."""

    asked: str
    """The command or answer that was refused."""
    rule: str

    def __str__(self) -> str:
        return f"{self.asked} refused: {self.rule}"


def declare(spec: JobSpec) -> Batch:
    """Return the first batch of a record.

    Raises:
        ValueError: If the settings are invalid. The message has one line per mistake.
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


def command(state: JobState, request: Command, now: int, bugs: Bugs = NO_BUGS) -> Batch | Refusal:
    """Return what a command commits at the version of `state`, or why it is refused."""
    return _batch_or_refusal(state, request, _command_events(state, request, now), bugs)


def answers(kind: EscalationKind) -> tuple[Answer, ...]:
    """Return the answers that a question of this kind takes."""
    return _ANSWERS[kind]


def answer(state: JobState, escalation_id: str, response: Answer, now: int, bugs: Bugs = NO_BUGS) -> Batch | Refusal:
    """Return what an answer commits at the version of `state`, or why it is refused."""
    question = state.escalations.get(escalation_id)
    request = f"answer {response} to {escalation_id}"
    if question is None:
        return Refusal(asked=request, rule="no such question")
    if response not in _ANSWERS[question.kind]:
        return Refusal(
            asked=request, rule=f"a question of kind {question.kind} takes {', '.join(_ANSWERS[question.kind])}"
        )
    if response != "moot" and _is_outdated(state, question):
        return Refusal(asked=request, rule="the question is about something that is over; its answer is moot")
    answered = ev.EscalationAnswered(id=escalation_id, answer=response, at=now)
    return _batch_or_refusal(state, request, (answered, *_answer_effects(state, question, response, now)), bugs)


def _is_outdated(state: JobState, question: Escalation) -> bool:
    """Return whether a question concerns an earlier hold or submission.

    Its answer would otherwise be applied to the current one by mistake.
    """
    if question.kind == "held":
        return state.hold is None or str(state.hold.at) != question.subject
    if question.kind == "launch_exhausted":
        return state.current is None or str(state.current.number) != question.subject
    return False


def _batch_or_refusal(state: JobState, request: str, batch: Batch, bugs: Bugs) -> Batch | Refusal:
    for event in batch:
        try:
            state = apply(state, event, bugs)
        except Illegal as illegal:
            return Refusal(asked=request, rule=illegal.rule)
    return batch


def _command_events(state: JobState, name: Command, now: int) -> Batch:
    match name:
        case "cancel":
            return (ev.CancelRequested(at=now),)
        case "hold":
            return (ev.Hold(by="person", why="person", at=now),)
        case "release":
            return (ev.Release(by="person", at=now),)
        case "requeue":
            return (ev.RequeueRequested(at=now),)
        case "resubmit":
            return (ev.ResubmitRequested(at=now),)
        case "give_up":
            abandoned = [
                ev.AttemptAbandoned(submission=attempt.submission, attempt=attempt.number, by="person")
                for attempt in state.unresolved()
            ]
            return (*abandoned, ev.GiveUp(at=now))


def _answer_effects(state: JobState, question: Escalation, response: Answer, now: int) -> Batch:
    """Return the events that an answer causes, besides closing its question."""
    match response:
        case "release" | "resubmit" | "give_up":
            return _command_events(state, response, now)
        case "abandon":
            submission, attempt = question.subject.split("/")
            return (ev.AttemptAbandoned(submission=int(submission), attempt=int(attempt), by="person"),)
        case "confirmed_gone":
            return (ev.ObjectGone(obj=question.subject, at=now),)
        case "moot" | "checked" | "node_confirmed_dead":
            return ()
