"""Check that supervisors make progress or ask the operator while a scheduler call keeps failing.

The liveness invariant "L" is violated if:

- a call is repeated without effect for too long, and no `call_stuck` question is raised;
- a finished job's live object gets no Stop while Finds (scheduler listings) fail;
- the operator's requeue request is forgotten;
- a job runs out of retries although it has been writing new checkpoints.

The checks compare the supervisors' calls with the scheduler's true state. They count calls instead
of seconds, so a frozen supervisor is not considered late. `lasting_faults.py` checks a bound in
seconds. An *incarnation* is one start of a supervisor process.

For example, if every Open of the object `1/1/7` is dropped, those calls form the *streak*
`open:1/1/7`. After `esc_age_ns` the question is due, and more than `MAX_REPEATS` further Opens
without it are a violation. Supervisors use the same name for the call in `JobState.stalled` and as
the question's subject. `JobState` is what the job's event log says, whereas a `BackendObject` is the
scheduler's actual entry for the job.
"""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.backend import BackendObject
from simharness.systems.supervisor.state import JobState
from simharness.systems.supervisor.world.invariants import Invariant, InvariantChecker
from simharness.systems.supervisor.world.operator_questions import MAX_ROUNDS
from simharness.systems.supervisor.world.scheduler_model import late_name

MAX_REPEATS: Final = 8
"""How often a call may be repeated once its question is due. Each new incarnation may try once."""
_MAX_IDLE_FINDS: Final = 4
"""How many Finds an incarnation may send at one record version instead of authorising a requeue. It needs a
few, because its commits can fail."""
_REPEATED_CALLS: Final = frozenset({effects.Open, effects.ClearBit, effects.BoundedCall})
_FIND: Final = "find"


class _Streak(msgspec.Struct):
    """Consecutive identical calls that had no effect."""

    name: str
    """`find`, or the operation and its object. This is also the subject of the expected question."""
    since_ns: int
    fields: tuple[object, ...] = ()
    """The object's state at the first call. Any change starts a new streak."""
    overdue: int = 0
    """How many of the calls were sent while the question was due."""


class _RequeueRequest(msgspec.Struct):
    """A request to requeue one execution."""

    obj: str
    runs: int
    """The object's requeue count, which identifies the execution."""
    finds: dict[tuple[str, int], int] = {}
    """The missed chances to authorise the requeue, by incarnation and record version."""


def _has_other_work(state: JobState, obj: str, now: int) -> bool:
    """Return whether supervisors have a valid reason to postpone the requeue of `obj`."""
    if any(call.closed is None or now <= call.deadline for call in state.calls.values()):
        return True
    if any(question.kind == "call_stuck" and question.answered_at is None for question in state.escalations.values()):
        return True
    # Another object that does not stop gets a separate question.
    return any(not known.verified for known in state.objects.values() if known.obj != obj)


class Progress:
    """The progress checks of one run.

    `World` calls `on_call` before executing a supervisor's call, and `on_find` after executing a Find.
    Each acknowledged event is passed to `recorded`. All three can raise a `Violation`.

    Args:
        checker: Raises the violations found here.
        objects: Returns the objects of the job as the scheduler has them.
    """

    def __init__(self, checker: InvariantChecker, objects: Callable[[], Iterable[BackendObject]]) -> None:
        self._checker = checker
        self._objects = objects
        self._streaks: dict[str, _Streak] = {}
        """The current streak of each object. Failed Finds use the key `_FIND`."""
        self._failed_finds_since_stop: dict[str, int] = {}
        """For each live object of a job that is over: the failed Finds since its last Stop."""
        self._requeue_request: _RequeueRequest | None = None
        """The operator's latest requeue request, until its execution is seen to have ended."""

    def _find_object(self, obj: str | None) -> BackendObject | None:
        return next((job_object for job_object in self._objects() if job_object.obj == obj), None)

    def on_call(self, call: object, state: JobState, now: int) -> None:
        """Extend or restart an object's streak for a call that is about to be executed."""
        if isinstance(call, effects.Stop):
            self._failed_finds_since_stop.pop(call.obj, None)
        if type(call) not in _REPEATED_CALLS:
            return
        assert isinstance(call, effects.Open | effects.ClearBit | effects.BoundedCall)
        name = late_name(call)
        job_object = self._find_object(call.obj)
        if job_object is None or (name.startswith("requeue") and job_object.state != "running"):
            # The call has nothing to change, so its lack of effect is not a stall.
            self._streaks.pop(call.obj, None)
            return
        fields = (job_object.state, job_object.gated, job_object.held, job_object.bit, job_object.runs)
        streak = self._streaks.get(call.obj)
        if streak is None or (streak.name, streak.fields) != (name, fields):
            streak = self._streaks[call.obj] = _Streak(name, now, fields)
        self._extend_streak(streak, state, now, MAX_REPEATS)

    def on_find(self, incarnation: str, state: JobState, now: int, *, answered: bool) -> None:
        """Update the checks after a supervisor's Find has succeeded or failed."""
        if answered:
            self._streaks.pop(_FIND, None)
            self._failed_finds_since_stop.clear()
            self._check_request(incarnation, state, now)
            return
        self._extend_streak(self._streaks.setdefault(_FIND, _Streak(_FIND, now)), state, now, MAX_ROUNDS)
        self._check_stops_continue(state)

    def _check_stops_continue(self, state: JobState) -> None:
        """Count a failed Find against each known, live object of a job that is over."""
        for job_object in self._objects():
            if state.outcome is not None and job_object.alive and job_object.obj in state.objects:
                finds = self._failed_finds_since_stop.get(job_object.obj, 0) + 1
                self._failed_finds_since_stop[job_object.obj] = finds
                if finds > MAX_ROUNDS:
                    self._checker.fail(
                        Invariant.LIVENESS,
                        f"the job is over, but {job_object.obj} gets no Stop while {finds} Finds fail",
                    )

    def _extend_streak(self, streak: _Streak, state: JobState, now: int, limit: int) -> None:
        """Count a call without effect, and fail once more than `limit` such calls are overdue."""
        # A crash can delay the recording of a stall, and supervisors count from the recorded time.
        since = max(streak.since_ns, state.stalled.get(streak.name, 0))
        for question in state.escalations.values():
            if question.subject == streak.name:
                # An answer restarts the wait, and nothing is due while the question is open.
                since = max(since, question.answered_at or now)

        if now - since >= state.declared.timing.esc_age_ns:
            streak.overdue += 1
        else:
            streak.overdue = 0
        if streak.overdue > limit:
            self._checker.fail(
                Invariant.LIVENESS, f"call_stuck {streak.name} is due, and {streak.overdue} calls later it has not come"
            )

    def _check_request(self, incarnation: str, state: JobState, now: int) -> None:
        """Fail if the execution runs on, and no call is authorised for the request."""
        request = self._requeue_request
        if request is None:
            return
        job_object = self._find_object(request.obj)
        if job_object is None or job_object.state != "running" or job_object.runs != request.runs:
            self._requeue_request = None
            return
        if (
            not state.keeps(job_object.obj)
            or now < job_object.visible_at
            or _has_other_work(state, job_object.obj, now)
        ):
            return
        key = incarnation, state.version
        finds = request.finds.get(key, 0) + 1
        request.finds[key] = finds
        if finds > _MAX_IDLE_FINDS:
            self._checker.fail(
                Invariant.LIVENESS, f"the requeue of {job_object.obj} is forgotten: {finds} Finds and no call"
            )

    def recorded(self, state: JobState, event: ev.JobEvent) -> None:
        """Check an acknowledged event. `state` already includes the event."""
        match event:
            case ev.RequeueRequested():
                job_object = self._find_object(state.submissions[-1].canonical)
                self._requeue_request = None
                if job_object is not None and job_object.state == "running":
                    self._requeue_request = _RequeueRequest(job_object.obj, job_object.runs)
            case ev.OutcomeDecided(cause="recovery_exhausted"):
                recent = state.submissions[-state.declared.timing.max_submissions :]
                # A new checkpoint should have reset the retry count.
                if recent[0].resume < recent[-1].resume:
                    self._checker.fail(
                        Invariant.LIVENESS, f"the retries are used up, but the job got to step {recent[-1].resume}"
                    )
