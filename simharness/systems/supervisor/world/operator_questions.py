"""When the operator is asked: each question must come once its cause has lasted long enough, neither earlier nor much later (L).

The causes are read from the acknowledged record, except for absent objects: there the Finds that were answered decide. Lateness is
counted in rounds, not in time, so frozen supervisors are not late. A round is a Find whose answer can still be used, or that
gets no answer.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from simharness.systems.supervisor.backend import BackendObject
from simharness.systems.supervisor.effects import Stop
from simharness.systems.supervisor.events import CleanupCompleted, EscalationRaised, JobEvent
from simharness.systems.supervisor.state import JobState, KnownObject, is_clean
from simharness.systems.supervisor.world.invariants import InvariantChecker

MAX_ROUNDS: Final = 20
"""How many rounds may pass while a question is due. Commits that fail or collide and other work to do take some."""
_LISTINGS: Final = 2
"""How many Finds must list an object again before the supervisors have to know of it: one of them may crash."""

_KNOWN: Final = ("start_unresolved", "launch_exhausted", "held")
"""Questions whose cause is in the record. They do not need the scheduler."""

Subject = tuple[str, str]
"""The kind of a question, and what it is about."""
CLEANUP: Final = ("cleanup_completed", "job")
"""The report of a clean-up is not a question, but it is waited for in the same way."""


class Asked(NamedTuple):
    """A question or the report of a clean-up: when its cause had lasted long enough, and when it was asked."""

    kind: str
    due_ns: int
    at_ns: int


class _Absence(msgspec.Struct):
    """An object that Finds do not list."""

    since_ns: int
    """When the first such answer came."""
    listed: int = 0
    """Answers since then that list it."""


class Waits:
    """Judges the questions of one run.

    Args:
        checker: Raises the violations found here.
        objects: Returns the objects of the job as the scheduler has them.
    """

    def __init__(self, checker: InvariantChecker, objects: Callable[[], Iterable[BackendObject]]) -> None:
        self._checker = checker
        self._objects = objects
        self.asked: list[Asked] = []
        self._absent: dict[str, _Absence] = {}
        self._clean_ns: int | None = None
        """When the first Find after a cancel was answered while the record was clean."""
        self._looked_ns: dict[str, int] = {}
        self._listed_ns: dict[str, int] = {}
        """The newest instant at which a Find listed an object."""
        self._stopped_ns: dict[str, int] = {}
        """When the first Stop of each object was sent."""
        self._rounds: dict[Subject, int] = {}
        self.most_rounds: dict[str, int] = {}
        """The most rounds in which a question of a kind was due."""

    # --- what the supervisors see ------------------------------------------------------------------------------------

    def executed(self, incarnation: str, call: object, now: int) -> None:
        """A call of the incarnation takes effect; the answer of a Find may come later."""
        self._looked_ns[incarnation] = now
        if isinstance(call, Stop):
            self._stopped_ns.setdefault(call.obj, now)

    def answered(self, incarnation: str, listed: Sequence[str], state: JobState, now: int) -> None:
        """An incarnation learns what its Find has listed, while the record is as it was before the Find."""
        looked_ns = self._looked_ns[incarnation]
        for known in state.objects.values():
            if known.verified:
                self._absent.pop(known.obj, None)
            else:
                self._note(known.obj, looked_ns, now, listed=known.obj in listed)
        if state.cancelled_at is None or not is_clean(state):
            self._clean_ns = None
        elif self._clean_ns is None:
            self._clean_ns = now
        self._count_rounds(state, now, answered=True)

    def unanswered(self, state: JobState, now: int) -> None:
        """The Find of an incarnation gets no answer, or the incarnation ends before. The record still shows some causes."""
        self._count_rounds(state, now, answered=False)

    def _count_rounds(self, state: JobState, now: int, *, answered: bool) -> None:
        """Count a Find for each question that is due, and that can be asked after it."""
        before = self._rounds
        due = [*self._due(state, now)]
        self._rounds = {subject: before.get(subject, 0) + (answered or subject[0] in _KNOWN) for subject in due}
        for (kind, subject), rounds in self._rounds.items():
            self.most_rounds[kind] = max(rounds, self.most_rounds.get(kind, 0))
            if rounds > MAX_ROUNDS:
                self._checker.fail("L", f"{kind} {subject} is due, and {rounds} Finds later it has not come")

    def _note(self, obj: str, looked_ns: int, now: int, *, listed: bool) -> None:
        absence = self._absent.get(obj)
        if listed:
            self._listed_ns[obj] = max(looked_ns, self._listed_ns.get(obj, 0))
            if absence is not None:
                absence.listed += 1
                if absence.listed >= _LISTINGS:
                    del self._absent[obj]
        elif absence is None and looked_ns >= self._listed_ns.get(obj, 0):
            self._absent[obj] = _Absence(now)

    # --- what the record says ----------------------------------------------------------------------------------------

    def recorded(self, state: JobState, event: JobEvent) -> None:
        """Judge an event of the record. `state` is the record with the event.

        Raises:
            Violation: If a question or the report of a clean-up comes early or without a cause.
        """
        if isinstance(event, EscalationRaised):
            self._raised(state, event)
        elif isinstance(event, CleanupCompleted):
            self._cleaned(state, event.at)

    def _cleaned(self, state: JobState, at: int) -> None:
        """Judge the report of a clean-up: two Finds, far enough apart, found nothing left."""
        since = at if self._clean_ns is None else self._clean_ns
        early = since + state.declared.timing.settle_gap_ns - at
        if early > 0 and is_clean(state):  # invariants 7, 9 and 16 judge what a report leaves out
            self._checker.fail("L", f"the clean-up is reported {early} ns early")
        self.asked.append(Asked(CLEANUP[0], at + early, at))

    def _raised(self, state: JobState, question: EscalationRaised) -> None:
        """Judge a question: its cause is true, and has lasted long enough."""
        kind = question.kind
        subject = question.subject
        at = question.at
        since = self._since(state, kind, subject)
        if since is None:
            self._checker.fail("L", f"escalation {question.id} is raised, but its cause is not true")
            return
        asked_at_once = kind == "held" and state.hold is not None and state.hold.by == "policy"
        due = since if asked_at_once else since + state.declared.timing.esc_age_ns
        if at < due:
            self._checker.fail("L", f"escalation {question.id} is raised {due - at} ns early")
        self.asked.append(Asked(kind, due, at))

    def _since(self, state: JobState, kind: str, subject: str) -> int | None:
        """Return since when the operator could be asked, but for the age that a cause must have; None without a cause."""
        since: int | None = None
        match kind:
            case "start_unresolved":
                submission_number, attempt_number = map(int, subject.split("/"))
                attempt = state.submission(submission_number).attempts[attempt_number - 1]
                if state.declared.abandon == "manual" and attempt.status == "authorised":
                    since = attempt.deadline
            case "held":
                if state.hold is not None and str(state.hold.at) == subject:
                    since = state.hold.at
            case "launch_exhausted":
                current = state.current
                since = current.exhausted_at if current is not None and str(current.number) == subject else None
            case "call_stuck":
                since = state.stalled.get(subject)
            case _:
                since = self._unseen_since(state.objects[subject], kind)
        if since is None:
            return None
        answers = [
            asked.answered_at or 0
            for asked in state.escalations.values()
            if (asked.kind, asked.subject) == (kind, subject)
        ]
        return max([since, *answers])

    def _unseen_since(self, known: KnownObject, kind: str) -> int | None:
        """Return since when an object has not stopped, or is not listed. A crash may hide the first sign of it from the record."""
        if kind == "stop_stuck":
            first = self._stopped_ns.get(known.obj)
            recorded = known.stopping_since
        else:
            absence = self._absent.get(known.obj)
            recorded = known.absent_since
            first = None if absence is None else absence.since_ns
        return None if known.verified or first is None else max(first, recorded or 0)

    def _due(self, state: JobState, now: int) -> Iterator[Subject]:
        """Yield what should be in the record by now and is not."""
        timing = state.declared.timing
        open_questions = {
            (asked.kind, asked.subject) for asked in state.escalations.values() if asked.answered_at is None
        }
        for kind, subject in self._causes(state):
            since = self._since(state, kind, subject)
            if since is not None and since + timing.esc_age_ns <= now and (kind, subject) not in open_questions:
                yield kind, subject
        if self._clean_ns is not None and not state.cleanup_completed and self._clean_ns + timing.settle_gap_ns <= now:
            yield CLEANUP

    def _causes(self, state: JobState) -> Iterable[Subject]:
        """Yield what a question may be about now."""
        current = state.current
        for attempt in state.unresolved():
            yield "start_unresolved", f"{attempt.submission}/{attempt.number}"
        for obj in self._absent:
            yield "object_missing", obj
        for known in self._objects():
            if known.alive and known.obj in state.objects and known.obj not in self._absent:
                yield "stop_stuck", known.obj
        if state.outcome is not None or state.cancelled_at is not None:
            return
        if current is not None and current.exhausted_at is not None and not state.resubmit:
            yield "launch_exhausted", str(current.number)
        elif state.hold is not None:
            yield "held", str(state.hold.at)
