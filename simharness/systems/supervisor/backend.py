"""An in-memory model of a batch scheduler, either Slurm or Kubeflow (its *shape*).

`MemoryBackend` holds the scheduler's *objects*, one for each Start call that took effect. An object
is pending, running, stopping or ended. `Adapter` applies a supervisor's calls to the backend, with
the guarantees of §7.2 of the design. `Env` applies the changes that no call causes, such as a
preemption.

The model has no randomness and no timers. It asks a `Nature` for every arbitrary decision, and
applies timed transitions when `advance` is called. `world/scheduler_model.py` adds the faults.
"""

from collections.abc import Callable
from typing import Final, Literal, Protocol

import msgspec

from simharness.systems.supervisor.config import NO_BUGS, Bugs, Shape, SupervisorBug, Timing
from simharness.systems.supervisor.effects import (
    BackendCall,
    BackendReply,
    BoundedCall,
    Ceased,
    Cessation,
    ClearBit,
    Created,
    Find,
    Found,
    ObjectState,
    Ok,
    Open,
    Refused,
    Start,
    Stop,
    View,
)
from simharness.systems.supervisor.events import STORED_KEYS


class BackendObject(msgspec.Struct, kw_only=True, eq=False, rename=STORED_KEYS):
    """The true state of one scheduler object. All times are in nanoseconds.

    Schedulers reuse ids, so only (job, submission, attempt, id) identifies an object.
    """

    job: str
    submission: int
    attempt: int
    id: int
    created_at: int
    visible_at: int
    """When Finds begin to list the object."""
    gated: bool = True
    """Whether the object is still blocked from running. An Open call removes the gate."""
    opened: bool = False
    """Whether the object has ever been without its gate."""
    held: bool = False
    """Whether a Hold call keeps the object in the queue. Independent of the gate."""
    bit: bool = False
    """Slurm's permission to requeue the object. While it is set, an ended object may run again."""
    state: ObjectState = "pending"
    cause: str | None = None
    """Why the object ended."""
    lost: bool = False
    """Whether the object's node is unreachable (Kubeflow only)."""
    lost_until: int | None = None
    """When the lost node returns, or None if it never does."""
    runs: int = 0
    """How many times the object has been requeued or revived."""
    stop_requested: bool = False
    """Whether a Stop is waiting for the lost node to return."""
    revived: bool = False
    kill_at: int | None = None
    """When a stopping object will end."""
    ended_at: int | None = None
    purge_at: int | None = None
    purged: bool = False
    """Whether the scheduler has deleted the ended object. It can then never run again."""

    @property
    def obj(self) -> str:
        """The object's name within the job, as used in calls and events."""
        return f"{self.submission}/{self.attempt}/{self.id}"

    @property
    def alive(self) -> bool:
        """Whether the object is pending, running or stopping."""
        return self.state != "ended"


Act = Literal["place", "complete", "fail", "preempt", "lose", "revive", "purge", "power_off"]
ACTS: Final[tuple[Act, ...]] = ("place", "complete", "fail", "preempt", "lose", "revive", "purge", "power_off")
REQUEUE_STEPS: Final = 3
_NEVER: Final = 1 << 62


class Nature(Protocol):
    """Makes the decisions that are unpredictable in a real cluster."""

    def id_for(self, submission: int, attempt: int) -> int | None:
        """Return a used id for the object of a Start, or None for a fresh one."""

    def visible_lag_ns(self, obj: str) -> int:
        """Return how long Finds miss a new object; at most `visible_lag_ns` of the timing."""

    def kill_after_ns(self, obj: str, runs: int) -> int:
        """Return how long a stopped execution takes to end."""

    def lost_for_ns(self, obj: str, runs: int) -> int | None:
        """Return how long a lost node stays away, or None if it never returns (kubeflow)."""

    def purge_after_ns(self, obj: str, runs: int) -> int | None:
        """Return how long after its end an object is collected, or None for never."""

    def processes_left(self, job: str) -> bool:
        """Return whether a process of the job is left on any node."""


Watch = Callable[[BackendObject, str, object, object], None]
"""A callback for every change, given the object, the field name, and the old and new values."""


class MemoryBackend:
    """The scheduler's objects, for any number of jobs, and their state transitions.

    Every transition goes through `_set`, which notifies `watch` and invalidates `due_ns`.
    """

    def __init__(self, *, shape: Shape, nature: Nature, watch: Watch | None = None) -> None:
        self.shape = shape
        self.nature = nature
        self.watch = watch
        self.objects: list[BackendObject] = []
        """All objects in creation order, including purged ones."""
        self._by_name: dict[tuple[str, str], BackendObject] = {}
        self._next_id = 1
        self.due_ns = 0
        """The time of the next timed transition, or 0 if it must be recomputed."""

    def create(self, *, job: str, submission: int, attempt: int, now: int, gated: bool = True) -> BackendObject:
        """Create a pending object. Its gate is set atomically, so it cannot start by accident."""
        object_id = self.nature.id_for(submission, attempt)
        if object_id is None:
            object_id = self._next_id
        return self.plant(
            BackendObject(
                job=job,
                submission=submission,
                attempt=attempt,
                id=object_id,
                created_at=now,
                visible_at=now,
                gated=gated,
                opened=not gated,
            )
        )

    def plant(self, job_object: BackendObject) -> BackendObject:
        """Add a prebuilt object. If it is alive, `nature` decides when it becomes visible."""
        key = (job_object.job, job_object.obj)
        assert key not in self._by_name, "an identity is never given twice"
        self._next_id = max(self._next_id, job_object.id + 1)
        self.due_ns = 0
        if job_object.alive:
            job_object.visible_at = job_object.created_at + self.nature.visible_lag_ns(job_object.obj)
        self.objects.append(job_object)
        self._by_name[key] = job_object
        if self.watch is not None:
            self.watch(job_object, "created", None, job_object.obj)
        return job_object

    def get(self, job: str, obj: str) -> BackendObject | None:
        """Return a job's object by name, or None if it never existed or was purged."""
        job_object = self._by_name.get((job, obj))
        return None if job_object is None or job_object.purged else job_object

    def objects_of(self, job: str) -> list[BackendObject]:
        """Return the objects of a job that are not purged, in creation order."""
        return [job_object for job_object in self.objects if job_object.job == job and not job_object.purged]

    def advance(self, now: int) -> None:
        """Let everything happen that is due: executions end, nodes come back, ended objects are collected."""
        if not self.due_ns:
            times = [
                at
                for job_object in self.objects
                for at in (job_object.kill_at, job_object.lost_until, job_object.purge_at)
                if at is not None
            ]
            self.due_ns = min(times, default=_NEVER)
        if now < self.due_ns:
            return
        self.due_ns = 0
        for job_object in self.objects:
            if job_object.kill_at is not None and job_object.kill_at <= now:
                self.end(job_object, "stopped", job_object.kill_at)
            if job_object.lost_until is not None and job_object.lost_until <= now:
                returned_at = job_object.lost_until
                self._set(job_object, lost_until=None, lost=False)
                if job_object.stop_requested:
                    self.end(job_object, "stopped", returned_at)
            if job_object.purge_at is not None and job_object.purge_at <= now:
                self.purge(job_object)

    # --- effects of calls --------------------------------------------------------------------------------------------

    def open(self, job_object: BackendObject) -> None:
        """Take the gate away; an ended object cannot be opened."""
        if job_object.alive and job_object.gated:
            self._set(job_object, gated=False, opened=True)

    def stop(self, job_object: BackendObject, now: int) -> None:
        """End a pending object now, a running one after a delay, and a lost one when its node returns."""
        if job_object.lost:
            self._set(job_object, stop_requested=True)
        elif job_object.state == "pending":
            self.end(job_object, "stopped", now)
        elif job_object.state == "running":
            self._set(
                job_object, state="stopping", kill_at=now + self.nature.kill_after_ns(job_object.obj, job_object.runs)
            )

    def hold(self, job_object: BackendObject) -> None:
        """Keep a pending object from being placed."""
        if job_object.state == "pending":
            self._set(job_object, held=True)

    def release(self, job_object: BackendObject) -> None:
        """Undo a hold."""
        self._set(job_object, held=False)

    def requeue(self, job_object: BackendObject, *, steps: int = REQUEUE_STEPS) -> None:
        """Put an object back in the queue, in three steps: set its bit, requeue it, and clear the bit.

        Args:
            job_object: An ended object is revived. A pending or stopping object keeps its state.
            steps: How many steps are done before the scheduler crashes; fewer than all leave the bit set.
        """
        sets_bit = steps > 0
        requeues = steps > 1
        clears_bit = steps >= REQUEUE_STEPS
        if sets_bit:
            self._set(job_object, bit=True)
        if requeues:
            if job_object.state == "running":
                self._set(job_object, state="pending", runs=job_object.runs + 1)
            elif job_object.state == "ended":
                self.revive(job_object)
        if clears_bit:
            self._set(job_object, bit=False)

    def clear_bit(self, job_object: BackendObject) -> None:
        """Take back the permission to be requeued."""
        self._set(job_object, bit=False)

    # --- transitions -------------------------------------------------------------------------------------------------

    def revive(self, job_object: BackendObject) -> None:
        """Bring an ended object back: pending, ungated, unheld."""
        assert not job_object.purged, "a purged object never runs again"
        self._set(
            job_object,
            revived=True,
            cause=None,
            held=False,
            gated=False,
            opened=True,
            runs=job_object.runs + 1,
            stop_requested=False,
            ended_at=None,
            purge_at=None,
            state="pending",  # last: an observer sees only complete objects
        )

    def lose(self, job_object: BackendObject, now: int) -> None:
        """Lose the node under an execution. slurm ends it; kubeflow still lists it as alive."""
        if self.shape == "slurm":
            self.end(job_object, "node_lost", now)
            return
        outage_ns = self.nature.lost_for_ns(job_object.obj, job_object.runs)
        self._set(job_object, lost=True, lost_until=None if outage_ns is None else now + outage_ns)

    def place(self, job_object: BackendObject) -> None:
        """Start running a pending object."""
        self._set(job_object, state="running")

    def purge(self, job_object: BackendObject) -> None:
        """Delete an ended object, even if its requeue bit is set."""
        assert not job_object.alive, "only what has ended is collected"
        self._set(job_object, purge_at=None, bit=False, purged=True)

    def end(self, job_object: BackendObject, cause: str, at: int) -> None:
        """End an object as of `at`, which may be in the past, and schedule its purge."""
        self._set(
            job_object,
            kill_at=None,
            lost_until=None,
            lost=False,
            stop_requested=False,
            cause=cause,
            ended_at=at,
            state="ended",
        )
        purge_delay_ns = self.nature.purge_after_ns(job_object.obj, job_object.runs)
        self._set(job_object, purge_at=None if purge_delay_ns is None else at + purge_delay_ns)

    def _set(self, job_object: BackendObject, **changes: object) -> None:
        """Assign the fields in the given order, notifying `watch` after each one that changes."""
        self.due_ns = 0
        for field, value in changes.items():
            old = getattr(job_object, field)
            if old != value:
                setattr(job_object, field, value)
                if self.watch is not None:
                    self.watch(job_object, field, old, value)


class Adapter:
    """Applies one job's scheduler calls to a backend.

    A call has two stages: `admit` checks its deadline, and `land` applies its effect. `execute`
    does both at once, whereas a simulation may let time pass in between. A bounded call (Hold,
    Release or Requeue) must not land after `bound_ns`.
    """

    def __init__(self, backend: MemoryBackend, *, job: str, timing: Timing, bugs: Bugs = NO_BUGS) -> None:
        self._backend = backend
        self._job = job
        self._timing = timing
        self._bugs = bugs

    def execute(self, call: BackendCall, now: int) -> BackendReply:
        """Admit and apply a call immediately."""
        refusal = self.admit(call, now)
        if refusal is not None:
            return refusal
        return self.land(call, now)

    def admit(self, call: BackendCall, now: int) -> Refused | None:
        """Return `Refused` for a bounded call that is past its deadline, and None otherwise."""
        if not isinstance(call, BoundedCall):
            return None
        late = now > call.deadline_ns and SupervisorBug.LATE_CLIENT_DEADLINE not in self._bugs
        return Refused() if late else None

    def bound_ns(self, call: BoundedCall, started_at: int) -> int:
        """Return the last instant at which an admitted bounded call may have an effect."""
        # Only with LATE_CLIENT_DEADLINE does a call start after its deadline.
        return max(call.deadline_ns, started_at) + self._timing.call_bound_ns

    def land(self, call: BackendCall, now: int, *, steps: int = REQUEUE_STEPS) -> BackendReply:
        """Let an admitted call take effect now.

        Args:
            call: The call.
            now: The current time.
            steps: How many steps of a requeue complete before the scheduler crashes.

        Returns:
            The reply, assuming that it is not lost.
        """
        if isinstance(call, Start):
            gated = SupervisorBug.UNGATED_START not in self._bugs
            created = self._backend.create(
                job=self._job, submission=call.submission, attempt=call.attempt, now=now, gated=gated
            )
            return Created(obj=created.obj)
        if isinstance(call, Find):
            return self.found(now)
        job_object = self._backend.get(self._job, call.obj)
        if job_object is None:
            return Refused() if isinstance(call, BoundedCall) else Ok()
        match call:
            case Open():
                self._backend.open(job_object)
            case Stop():
                self._backend.stop(job_object, now)
            case _:
                return self._land_slurm_call(call, job_object, steps)
        return Ok()

    def _land_slurm_call(
        self, call: BoundedCall | ClearBit | Cessation, job_object: BackendObject, steps: int
    ) -> BackendReply:
        assert self._backend.shape == "slurm", "the other shape has no such call"
        match call:
            case Cessation():
                busy = job_object.state in ("running", "stopping")
                return Ceased(ceased=not busy and not self._backend.nature.processes_left(self._job))
            case ClearBit():
                self._backend.clear_bit(job_object)
            case BoundedCall(kind="hold"):
                self._backend.hold(job_object)
            case BoundedCall(kind="release"):
                self._backend.release(job_object)
            case BoundedCall():
                self._backend.requeue(job_object, steps=steps)
        return Ok()

    def found(self, now: int) -> Found:
        """Return the objects of the job, except those that are too young to be listed."""
        return Found(
            views=tuple(
                _view(job_object) for job_object in self._backend.objects_of(self._job) if job_object.visible_at <= now
            )
        )


def _view(job_object: BackendObject) -> View:
    return View(
        obj=job_object.obj,
        submission=job_object.submission,
        attempt=job_object.attempt,
        alive=job_object.alive,
        gated=job_object.gated,
        state=job_object.state,
        cause=job_object.cause,
        held=job_object.held,
        bit=job_object.bit,
        lost=job_object.lost,
        runs=job_object.runs,
    )


class Env:
    """The changes of objects that no call causes: decisions of the scheduler, accidents, and an operator who powers a node off."""

    def __init__(self, backend: MemoryBackend) -> None:
        self._backend = backend

    def possible(self, job_object: BackendObject, act: Act) -> bool:
        """Return whether `act` is possible in the present state of an object."""
        if job_object.purged:
            return False
        match act:
            case "place":
                return job_object.state == "pending" and not job_object.gated and not job_object.held
            case "complete" | "fail" | "preempt" | "lose":
                return job_object.state == "running" and not job_object.lost
            case "revive":
                slurm = self._backend.shape == "slurm"
                return (
                    slurm and not job_object.alive and job_object.bit and job_object.cause in ("preempted", "node_lost")
                )
            case "purge":
                return not job_object.alive
            case "power_off":
                return job_object.alive and job_object.lost

    def do(self, job_object: BackendObject, act: Act, now: int) -> bool:
        """Apply `act` to an object if possible, and return whether it was applied."""
        if not self.possible(job_object, act):
            return False
        backend = self._backend
        match act:
            case "place":
                backend.place(job_object)
            case "complete":
                backend.end(job_object, "completed", now)
            case "fail":
                backend.end(job_object, "failed", now)
            case "preempt":
                backend.end(job_object, "preempted", now)
            case "lose":
                backend.lose(job_object, now)
            case "revive":
                backend.revive(job_object)
            case "purge":
                backend.purge(job_object)
            case "power_off":
                backend.end(job_object, "node_lost", now)
        return True
