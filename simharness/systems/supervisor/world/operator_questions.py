"""Check that supervisors ask the operator neither too early nor too late (invariant "L").

A supervisor must raise a question (an *escalation*) once a problem that it cannot solve has lasted
for `esc_age_ns`. This module works out independently when each question is due, from the job's
acknowledged record and from the calls that supervisors make.

Lateness is counted in *rounds* instead of seconds, so a frozen supervisor is not considered late. A
round is a Find (a scheduler listing) that succeeds or fails while the record is unchanged, which
gives the supervisor a chance to ask. An *incarnation* is one start of a supervisor.

A question has a kind and a subject. Its wait begins as follows, and again after each answer:

    kind              subject                 the wait begins
    start_unresolved  <submission>/<attempt>  at the deadline of a Start with no known result
    launch_exhausted  <submission>            when its Start attempts are used up
    held              the time of the hold    when the job is put on hold
    stop_stuck        a scheduler object      at its first Stop
    object_missing    a scheduler object      when a Find first omits it
    call_stuck        a repeated call         when the record marks it as stalled

A hold that the job's policy imposed may be asked about at once. A late `call_stuck` is detected by
`progress.py`. The record is *clean* when no call is outstanding and every known object is
*verified*, that is, recorded as having ended for good.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from simharness.systems.supervisor.backend import BackendObject
from simharness.systems.supervisor.effects import Stop
from simharness.systems.supervisor.events import CleanupCompleted, EscalationRaised, JobEvent
from simharness.systems.supervisor.state import JobState, KnownObject, is_clean
from simharness.systems.supervisor.world.invariants import Invariant, InvariantChecker

MAX_ROUNDS: Final = 20
"""How many rounds a question may be overdue. Failed commits and more urgent work use up some."""
_LISTINGS_TO_END_ABSENCE: Final = 2
"""How many Finds must list an absent object before it counts as present again. One is not enough, because
that supervisor may crash before recording it."""

_KINDS_WITHOUT_FIND: Final = ("start_unresolved", "launch_exhausted", "held")
"""Questions whose cause is in the record. They do not need the scheduler."""

Subject = tuple[str, str]
"""The kind of a question, and what it is about."""
CLEANUP: Final = ("cleanup_completed", "job")
"""The report of a clean-up is not a question, but it is waited for in the same way."""


class Asked(NamedTuple):
    """When a question or clean-up report became due, and when it was actually recorded."""

    kind: str
    due_ns: int
    at_ns: int


class _Absence(msgspec.Struct):
    """An object that Finds do not list."""

    since_ns: int
    """When a Find reply first omitted the object."""
    listed: int = 0
    """How many later replies have listed it."""


class _Absences:
    """Tracks which objects are missing from the listings, although replies can arrive out of order."""

    def __init__(self) -> None:
        self.by_object: dict[str, _Absence] = {}
        self._listed_ns: dict[str, int] = {}
        """The newest instant at which a Find listed each object."""

    def note_listed(self, obj: str, executed_ns: int) -> None:
        self._listed_ns[obj] = max(executed_ns, self._listed_ns.get(obj, 0))
        absence = self.by_object.get(obj)
        if absence is not None:
            absence.listed += 1
            if absence.listed >= _LISTINGS_TO_END_ABSENCE:
                self.forget(obj)

    def note_omitted(self, obj: str, executed_ns: int, now: int) -> None:
        """Start an absence, unless this is a delayed reply that a newer listing has contradicted."""
        if obj not in self.by_object and executed_ns >= self._listed_ns.get(obj, 0):
            self.by_object[obj] = _Absence(since_ns=now)

    def forget(self, obj: str) -> None:
        self.by_object.pop(obj, None)


class QuestionChecker:
    """Checks the timing of the questions in one run.

    `World` calls `executed` when a call takes effect. For a round, `answered` or `unanswered`
    follows, and these detect late questions. `recorded` receives each acknowledged event and
    detects early questions.

    Args:
        checker: Raises the violations found here.
        objects: Returns the objects of the job as the scheduler has them.
    """

    def __init__(self, checker: InvariantChecker, objects: Callable[[], Iterable[BackendObject]]) -> None:
        self._checker = checker
        self._objects = objects
        self.asked: list[Asked] = []
        """The timing of all questions so far, for tests."""
        self._absences = _Absences()
        self._clean_ns: int | None = None
        """When the first Find after a cancel was answered while the record was clean."""
        self._last_call_ns: dict[str, int] = {}
        """When each incarnation's latest call was executed. A delayed reply describes that moment."""
        self._stopped_ns: dict[str, int] = {}
        """When the first Stop of each object was sent."""
        self._rounds: dict[Subject, int] = {}
        """For each question that is due now, how many rounds it has been due."""
        self.most_rounds: dict[str, int] = {}
        """The most rounds in which a question of a kind was due."""

    # --- what the supervisors see ------------------------------------------------------------------------------------

    def executed(self, incarnation: str, call: object, now: int) -> None:
        """Note that a call takes effect now. Its reply may arrive later."""
        self._last_call_ns[incarnation] = now
        if isinstance(call, Stop):
            self._stopped_ns.setdefault(call.obj, now)

    def answered(self, incarnation: str, listed: Sequence[str], state: JobState, now: int) -> None:
        """Count a round in which a Find returned the objects in `listed`."""
        executed_ns = self._last_call_ns[incarnation]
        for known in state.objects.values():
            if known.verified:
                self._absences.forget(known.obj)
            elif known.obj in listed:
                self._absences.note_listed(known.obj, executed_ns)
            else:
                self._absences.note_omitted(known.obj, executed_ns, now)
        if state.cancelled_at is None or not is_clean(state):
            self._clean_ns = None
        elif self._clean_ns is None:
            self._clean_ns = now
        self._count_rounds(state, now, answered=True)

    def unanswered(self, state: JobState, now: int) -> None:
        """Count a round in which the Find failed, or the supervisor crashed before the reply."""
        self._count_rounds(state, now, answered=False)

    def _count_rounds(self, state: JobState, now: int, *, answered: bool) -> None:
        """Add a round to each due question that could have been asked, and forget those no longer due."""
        previous_rounds = self._rounds
        self._rounds = {}
        for kind, subject in self._due_questions(state, now):
            rounds = previous_rounds.get((kind, subject), 0)
            if answered or kind in _KINDS_WITHOUT_FIND:
                rounds += 1
            self._rounds[kind, subject] = rounds
            self.most_rounds[kind] = max(rounds, self.most_rounds.get(kind, 0))
            if rounds > MAX_ROUNDS:
                self._checker.fail(
                    Invariant.LIVENESS, f"{kind} {subject} is due, and {rounds} Finds later it has not come"
                )

    # --- what the record says ----------------------------------------------------------------------------------------

    def recorded(self, state: JobState, event: JobEvent) -> None:
        """Check an acknowledged event. `state` already includes the event.

        Raises:
            Violation: If a question or the report of a clean-up comes early or without a cause.
        """
        if isinstance(event, EscalationRaised):
            self._check_question(state, event)
        elif isinstance(event, CleanupCompleted):
            self._check_cleanup_report(state, event.at)

    def _check_cleanup_report(self, state: JobState, at: int) -> None:
        """Check that a clean-up report comes at least `settle_gap_ns` after the first clean Find."""
        since = at if self._clean_ns is None else self._clean_ns
        early_ns = since + state.declared.timing.settle_gap_ns - at
        # Reporting an unfinished clean-up is a safety bug, which other invariants catch.
        if early_ns > 0 and is_clean(state):
            self._checker.fail(Invariant.LIVENESS, f"the clean-up is reported {early_ns} ns early")
        self.asked.append(Asked(CLEANUP[0], at + early_ns, at))

    def _check_question(self, state: JobState, question: EscalationRaised) -> None:
        """Check that a question's cause exists and has lasted long enough."""
        kind = question.kind
        subject = question.subject
        at = question.at
        since = self._wait_start(state, kind, subject)
        if since is None:
            self._checker.fail(Invariant.LIVENESS, f"escalation {question.id} is raised, but its cause is not true")
            return
        asked_at_once = kind == "held" and state.hold is not None and state.hold.by == "policy"
        due = since if asked_at_once else since + state.declared.timing.esc_age_ns
        if at < due:
            self._checker.fail(Invariant.LIVENESS, f"escalation {question.id} is raised {due - at} ns early")
        self.asked.append(Asked(kind, due, at))

    def _wait_start(self, state: JobState, kind: str, subject: str) -> int | None:
        """Return when the wait for a question began, or None if the question has no cause.

        The wait begins with the cause, and restarts whenever the operator answers the same
        question.
        """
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
            case _:  # "stop_stuck" or "object_missing"
                since = self._object_wait_start(state.objects[subject], kind)
        if since is None:
            return None
        answer_times = [
            asked.answered_at or 0
            for asked in state.escalations.values()
            if (asked.kind, asked.subject) == (kind, subject)
        ]
        return max([since, *answer_times])

    def _object_wait_start(self, known: KnownObject, kind: str) -> int | None:
        """Return when an object got its first Stop or went missing, or None if that does not apply."""
        if kind == "stop_stuck":
            observed_ns = self._stopped_ns.get(known.obj)
            recorded_ns = known.stopping_since
        else:
            absence = self._absences.by_object.get(known.obj)
            recorded_ns = known.absent_since
            observed_ns = None if absence is None else absence.since_ns
        if known.verified or observed_ns is None:
            return None
        # A crash can delay the recording, and supervisors count from the recorded time.
        return max(observed_ns, recorded_ns or 0)

    def _due_questions(self, state: JobState, now: int) -> Iterator[Subject]:
        """Yield the questions, and the clean-up report, that are due but not yet recorded."""
        timing = state.declared.timing
        open_questions = {
            (asked.kind, asked.subject) for asked in state.escalations.values() if asked.answered_at is None
        }
        for kind, subject in self._candidate_questions(state):
            since = self._wait_start(state, kind, subject)
            if since is not None and since + timing.esc_age_ns <= now and (kind, subject) not in open_questions:
                yield kind, subject
        if self._clean_ns is not None and not state.cleanup_completed and self._clean_ns + timing.settle_gap_ns <= now:
            yield CLEANUP

    def _candidate_questions(self, state: JobState) -> Iterable[Subject]:
        """Yield the candidates for a question, regardless of how long their cause has lasted."""
        current = state.current
        for attempt in state.unresolved():
            yield "start_unresolved", f"{attempt.submission}/{attempt.number}"
        for obj in self._absences.by_object:
            yield "object_missing", obj
        for job_object in self._objects():
            if job_object.alive and job_object.obj in state.objects and job_object.obj not in self._absences.by_object:
                yield "stop_stuck", job_object.obj
        if state.outcome is not None or state.cancelled_at is not None:
            return
        if current is not None and current.exhausted_at is not None and not state.resubmit:
            yield "launch_exhausted", str(current.number)
        elif state.hold is not None:
            yield "held", str(state.hold.at)
