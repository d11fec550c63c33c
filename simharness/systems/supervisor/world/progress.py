"""Liveness while a fault lasts (L): the job gets on, or the operator is asked.

The checks compare the calls that supervisors send with ground truth. They count calls, not seconds, so frozen supervisors are
not late. `lasting_faults.py` states the bound in seconds for supervisors that run.
"""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.backend import BackendObject
from simharness.systems.supervisor.state import JobState
from simharness.systems.supervisor.world.invariants import InvariantChecker
from simharness.systems.supervisor.world.operator_questions import MAX_ROUNDS
from simharness.systems.supervisor.world.scheduler_model import late_name

MAX_REPEATS: Final = 8
"""How often a call on an object may be sent without effect while its question is due. Each new incarnation may try once."""
_MAX_IDLE_FINDS: Final = 4
"""How many Finds an incarnation may send at one version instead of authorising a call. Its commits may fail."""
_ON_OBJECTS: Final = frozenset({effects.Open, effects.ClearBit, effects.BoundedCall})
_FIND: Final = "find"


class _Streak(msgspec.Struct):
    """Calls of one name in a row that changed nothing."""

    name: str
    since_ns: int
    fields: tuple[object, ...] = ()
    """The object as the first call met it."""
    overdue: int = 0
    """How many of the calls were sent while the question was due."""


class _Request(msgspec.Struct):
    """A request to requeue one execution."""

    obj: str
    runs: int
    finds: dict[tuple[str, int], int] = {}
    """By incarnation and version: answered Finds after which a call could be authorised."""


class Progress:
    """Judges one run.

    Args:
        checker: Raises the violations found here.
        objects: Returns the objects of the job as the scheduler has them.
    """

    def __init__(self, checker: InvariantChecker, objects: Callable[[], Iterable[BackendObject]]) -> None:
        self._checker = checker
        self._objects = objects
        self._streaks: dict[str, _Streak] = {}
        """By object; the streak of failed Finds is under `find`."""
        self._unstopped: dict[str, int] = {}
        """For each live object of a job that is over: the failed Finds since its last Stop."""
        self._request: _Request | None = None

    def _object(self, obj: str | None) -> BackendObject | None:
        return next((one for one in self._objects() if one.obj == obj), None)

    def sent(self, call: object, state: JobState, now: int) -> None:
        """A call of a supervisor is about to be executed."""
        if isinstance(call, effects.Stop):
            self._unstopped.pop(call.obj, None)
        if type(call) not in _ON_OBJECTS:
            return
        assert isinstance(call, effects.Open | effects.ClearBit | effects.BoundedCall)
        name = late_name(call)
        one = self._object(call.obj)
        if one is None or (name.startswith("requeue") and one.state != "running"):  # there is nothing to change
            self._streaks.pop(call.obj, None)
            return
        fields = (one.state, one.gated, one.held, one.bit, one.runs)
        streak = self._streaks.get(call.obj)
        if streak is None or (streak.name, streak.fields) != (name, fields):
            streak = self._streaks[call.obj] = _Streak(name, now, fields)
        self._count(streak, state, now, MAX_REPEATS)

    def looked(self, incarnation: str, state: JobState, now: int, *, answered: bool) -> None:
        """The Find of a supervisor was executed."""
        if answered:
            self._streaks.pop(_FIND, None)
            self._unstopped.clear()
            self._check_request(incarnation, state, now)
            return
        self._count(self._streaks.setdefault(_FIND, _Streak(_FIND, now)), state, now, MAX_ROUNDS)
        for one in self._objects():
            if state.outcome is not None and one.alive and one.obj in state.objects:
                finds = self._unstopped[one.obj] = self._unstopped.get(one.obj, 0) + 1
                if finds > MAX_ROUNDS:
                    self._checker.fail("L", f"the job is over, but {one.obj} gets no Stop while {finds} Finds fail")

    def _count(self, streak: _Streak, state: JobState, now: int, limit: int) -> None:
        """Count a call without effect. A crash may hide the start of the streak from the record."""
        answers = [asked.answered_at for asked in state.escalations.values() if asked.subject == streak.name]
        since = max([streak.since_ns, state.stalled.get(streak.name, 0), *[at or now for at in answers]])
        streak.overdue = streak.overdue + 1 if now - since >= state.declared.timing.esc_age_ns else 0
        if streak.overdue > limit:
            self._checker.fail(
                "L", f"call_stuck {streak.name} is due, and {streak.overdue} calls later it has not come"
            )

    def _check_request(self, incarnation: str, state: JobState, now: int) -> None:
        """Fail if the execution runs on, and no call is authorised for the request."""
        request = self._request
        one = None if request is None else self._object(request.obj)
        if request is None or one is None or (one.state, one.runs) != ("running", request.runs):
            self._request = None
            return
        # Another object that does not stop gets a separate question.
        is_busy = (
            not state.keeps(one.obj)
            or now < one.visible_at
            or any(call.closed is None or now <= call.deadline for call in state.calls.values())
            or any(asked.kind == "call_stuck" and asked.answered_at is None for asked in state.escalations.values())
            or any(not known.verified for known in state.objects.values() if known.obj != one.obj)
        )
        if is_busy:
            return
        key = incarnation, state.version
        finds = request.finds[key] = request.finds.get(key, 0) + 1
        if finds > _MAX_IDLE_FINDS:
            self._checker.fail("L", f"the requeue of {one.obj} is forgotten: {finds} Finds and no call")

    def recorded(self, state: JobState, event: ev.JobEvent) -> None:
        """Judge an event of the record. `state` is the record with the event."""
        match event:
            case ev.RequeueRequested():
                one = self._object(state.submissions[-1].canonical)
                self._request = _Request(one.obj, one.runs) if one is not None and one.state == "running" else None
            case ev.OutcomeDecided(cause="recovery_exhausted"):
                recent = state.submissions[-state.declared.timing.max_submissions :]
                if recent[0].resume < recent[-1].resume:
                    self._checker.fail("L", f"the retries are used up, but the job got to step {recent[-1].resume}")
