"""The simulated batch scheduler: `backend.py` with faults added.

`Calls` passes each scheduler call here together with a fault mode, such as `refused` or `late`. A
call *lands* when it takes effect. A late call is answered with `Unknown` and stays pending until
the world lands or loses it. Hold, Release and Requeue calls have a *bound*, the last time at which
they can land.

The model also makes the backend's random decisions, using draws that are keyed by the object, and
reports changes to the job's objects to the invariant checker.

An *object* is the scheduler's entry for one Start call, named `<submission>/<attempt>/<id>`. Each
period in which it runs is an *execution*, and *trainers* are the processes of an execution. A keyed
draw is a hash of the seed and an address string, so changing an address changes existing runs.
`coverage` only collects the names of rare situations, and never affects behaviour.
"""

from typing import Final, Protocol

from simharness.support.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.backend import REQUEUE_STEPS, Act, Adapter, BackendObject, Env, MemoryBackend
from simharness.systems.supervisor.config import Bugs, Timing
from simharness.systems.supervisor.world.fault_modes import STYLES_BOUNDED, STYLES_UNBOUNDED, LateStyle
from simharness.systems.supervisor.world.invariants import InvariantChecker
from simharness.systems.supervisor.world.params import WorldProfile
from simharness.systems.supervisor.world.schedule_source import JOB, Draws

OTHER_JOB: Final = "yesterday"
"""A finished job, which provides an object id for the scheduler to reuse."""

_SLOW_NS: Final = 90 * NS_PER_S
_EDGE_NS: Final = 2 * NS_PER_S
_KILL_DELAY_RANGE_NS: Final = (1 * NS_PER_S, 20 * NS_PER_S)
_NODE_OUTAGE_RANGE_NS: Final = (20 * NS_PER_S, 300 * NS_PER_S)
_PURGE_DELAY_RANGE_NS: Final = (5 * NS_PER_S, 300 * NS_PER_S)
_CHECKED_FIELDS: Final = frozenset({"state", "gated", "opened", "held", "bit", "revived"})
"""The object fields that the invariant checker mirrors."""


class ExecutionListener(Protocol):
    """A callback for the start and end of executions."""

    def __call__(self, obj: str, runs: int, /, *, begins: bool) -> None:
        """Handle the execution of `obj` that follows `runs` requeues."""


class LateCall:
    """A call that has been sent but has not taken effect yet."""

    __slots__ = ("bound_ns", "call", "late_id", "sent_ns", "style")

    def __init__(
        self, late_id: str, call: effects.BackendCall, style: LateStyle, sent_ns: int, bound_ns: int | None
    ) -> None:
        self.late_id = late_id
        """Identifies the call in schedules: its `late_name`, with `+2`, `+3` and so on for repeats."""
        self.call = call
        self.style = style
        """The condition that the call waits for (see `SchedulerModel._may_land`)."""
        self.sent_ns = sent_ns
        self.bound_ns = bound_ns
        """The last time at which the call can land, or None if there is no limit."""


class SchedulerModel:
    """The true state of the scheduler, and the calls that are still on their way to it.

    The world calls `advance` whenever the clock moves. It must not move past `earliest_bound_ns`
    without first passing the call from `at_bound` to `settle_late`.

    Args:
        profile: The seed's parameters.
        draws: Where keyed draws come from.
        timing: The job's declared timing.
        checker: Is notified when one of the job's objects changes.
        coverage: The run's coverage counters, which this class adds to.
        bugs: The enabled planted bugs.
    """

    def __init__(
        self,
        profile: WorldProfile,
        draws: Draws,
        timing: Timing,
        checker: InvariantChecker,
        coverage: set[str],
        bugs: Bugs,
    ) -> None:
        self._profile = profile
        self._draws = draws
        self._timing = timing
        self._checker = checker
        self._coverage = coverage
        self.execution: ExecutionListener = _ignore_execution
        """`ProcessTable` sets this to start and stop trainers."""
        self.now = 0
        self.quiet = False
        """Whether the final, fault-free phase has begun."""
        self.backend = MemoryBackend(shape=profile.shape, nature=self, watch=self._on_object_changed)
        self.adapter = Adapter(self.backend, job=JOB, timing=timing, bugs=bugs)
        self.env = Env(self.backend)
        self.late: list[LateCall] = []
        """The pending late calls, oldest first."""
        self.living_trainers: set[str] = set()
        """The pids of the job's own processes, maintained by `ProcessTable`."""
        self.purged_at: dict[str, int] = {}
        self._late_call_counts: dict[str, int] = {}
        """How many late calls have had each `late_name`."""
        self._kinds = frozenset(profile.kinds)
        if "id_reused" in self._kinds:
            old = BackendObject(job=OTHER_JOB, submission=1, attempt=1, id=1, created_at=0, visible_at=0, state="ended")
            old.cause = "completed"
            self.backend.plant(old)

    # Random decisions: the `backend.Nature` protocol

    def id_for(self, submission: int, attempt: int) -> int | None:
        """Return the id of an ended object if the `id_reused` fault strikes, or None for a fresh id."""
        if self.quiet or "id_reused" not in self._kinds:
            return None
        if not self._draws.ppm(self._profile.rate_ppm, f"id_reused/{submission}/{attempt}"):
            return None
        taken_ids = [
            job_object.id
            for job_object in self.backend.objects
            if job_object.alive
            or (job_object.job, job_object.submission, job_object.attempt) == (JOB, submission, attempt)
        ]
        reusable_ids = [
            job_object.id
            for job_object in self.backend.objects
            if not job_object.purged and job_object.id not in taken_ids
        ]
        if not reusable_ids:
            return None
        return reusable_ids[self._draws.below(len(reusable_ids), f"reused/{submission}/{attempt}")]

    def visible_lag_ns(self, obj: str) -> int:
        """Return how long Finds omit a new object."""
        if self.quiet or not ("find_omits" in self._kinds or "id_reused" in self._kinds):
            return 0
        return self._draws.span_ns(0, self._timing.visible_lag_ns, f"lag/{obj}")

    def kill_after_ns(self, obj: str, runs: int) -> int:
        """Return how long a stopped execution takes to end."""
        return self._draws.span_ns(*_KILL_DELAY_RANGE_NS, f"kill/{obj}/{runs}")

    def lost_for_ns(self, obj: str, runs: int) -> int | None:
        """Return how long a lost node stays away; half of them never return."""
        if self._draws.below(2, f"lost/{obj}/{runs}"):
            return None
        return self._draws.span_ns(*_NODE_OUTAGE_RANGE_NS, f"away/{obj}/{runs}")

    def purge_after_ns(self, obj: str, runs: int) -> int | None:
        """Return how long an ended object stays listed, or None if it is never removed."""
        if self.quiet or "object_purged" not in self._kinds:
            return None
        if not self._draws.ppm(self._profile.rate_ppm, f"purged/{obj}/{runs}"):
            return None
        return self._draws.span_ns(*_PURGE_DELAY_RANGE_NS, f"purge/{obj}/{runs}")

    def processes_left(self, job: str) -> bool:
        """Return whether a trainer of the job is alive."""
        return job == JOB and bool(self.living_trainers)

    # --- time --------------------------------------------------------------------------------------------------------

    def advance(self, now: int) -> None:
        """Move the clock and let everything happen that is due."""
        self.now = now
        if now >= self.backend.due_ns:
            self.backend.advance(now)

    def earliest_bound_ns(self) -> int | None:
        """Return the earliest bound among the pending late calls, if any has a bound."""
        return min([late.bound_ns for late in self.late if late.bound_ns is not None], default=None)

    def at_bound(self) -> LateCall | None:
        """Return a late call whose bound is now."""
        now = self.now
        for late in self.late:
            if late.bound_ns is not None and late.bound_ns <= now:
                return late
        return None

    # --- calls -------------------------------------------------------------------------------------------------------

    def call(self, call: effects.BackendCall, mode: str, address: str) -> effects.BackendReply:
        """Execute a call in a fault mode; `address` names the call in keyed draws.

        A call that is past its deadline is refused in any mode. Otherwise:

            mode            effect                      reply
            ok              now                         the real one
            refused         none                        Refused
            ignored         none                        Ok
            dropped, fails  none                        Unknown
            reply_lost      now                         Unknown
            late            in `settle_late`, or never  Unknown
            crash           part of a Requeue           Unknown
        """
        refused = self.adapter.admit(call, self.now)
        if refused is not None:
            self._coverage.add("call_past_deadline")
            return refused
        if mode == "ok":
            return self._land(call)
        if mode == "refused":
            self._coverage.add("start_refused" if isinstance(call, effects.Start) else "call_refused")
            return effects.Refused()
        if mode == "ignored":
            return effects.Ok()
        if mode == "late":
            self._send_late(call, address)
        elif mode == "crash":
            self._crash_in(call)
        else:
            # The remaining modes are "reply_lost", "dropped" and "fails".
            takes_effect = mode == "reply_lost"
            if takes_effect:
                self._land(call)
            if isinstance(call, effects.Find):
                self._coverage.add("find_failed")
            elif isinstance(call, effects.Start):
                self._coverage.add("start_reply_lost" if takes_effect else "start_dropped")
        return effects.Unknown()

    def _crash_in(self, call: effects.BackendCall) -> None:
        """Let the scheduler crash during a requeue.

        A requeue sets the object's permission to be requeued (its `bit`), requeues it, and clears
        the bit. Stopping after the first step lets the scheduler revive the object after its end.
        """
        assert isinstance(call, effects.BoundedCall)
        self._land(call, steps=1)
        job_object = self.backend.get(JOB, call.obj)
        if job_object is not None and job_object.bit:
            self._coverage.add("requeue_crashed")

    def _send_late(self, call: effects.BackendCall, address: str) -> None:
        styles = STYLES_UNBOUNDED
        bound = None
        if isinstance(call, effects.BoundedCall):
            styles = STYLES_BOUNDED
            bound = self.adapter.bound_ns(call, self.now)
        style = styles[self._draws.below(len(styles), f"style/{address}")]

        name = late_name(call)
        number = self._late_call_counts.get(name, 0) + 1
        self._late_call_counts[name] = number
        late_id = name if number == 1 else f"{name}+{number}"
        self.late.append(LateCall(late_id, call, style, self.now, bound))

    def landing(self) -> list[str]:
        """Return the late calls whose style lets them land now."""
        return [late.late_id for late in self.late if self._may_land(late)]

    def _may_land(self, late: LateCall) -> bool:
        """Return whether the moment has come that a late call is aimed at.

        Without this wait, a drawn schedule would land most calls within seconds and miss the races.
        """
        match late.style:
            case "any":
                return True
            case "slow":
                return self.now >= late.sent_ns + _SLOW_NS
            case "outcome":
                return self._checker.outcome is not None
            case "settled":
                return self._checker.settled
        # The remaining styles are only drawn for calls with a bound.
        call = late.call
        assert isinstance(call, effects.BoundedCall)
        assert late.bound_ns is not None
        if late.style == "window":
            return self.now > call.deadline_ns
        if late.style == "edge":
            return self.now >= late.bound_ns - _EDGE_NS
        assert late.style == "end"
        submission = int(call.obj.split("/", 1)[0])
        return submission in self._checker.over or any(
            job_object.opened and not job_object.alive for job_object in self.backend.objects_of(JOB)
        )

    def find_late(self, late_id: str) -> LateCall | None:
        """Return the pending late call with this id, if there is one."""
        return next((late for late in self.late if late.late_id == late_id), None)

    def settle_late(self, late: LateCall, *, land: bool) -> None:
        """Let a late call land, or lose it for good."""
        self.late.remove(late)
        if land:
            self._land(late.call, late=True)

    # --- effects -----------------------------------------------------------------------------------------------------

    def _land(
        self, call: effects.BackendCall, *, late: bool = False, steps: int = REQUEUE_STEPS
    ) -> effects.BackendReply:
        """Apply a call and update the coverage counters. `steps` limits how far a requeue gets."""
        if isinstance(call, effects.Find):
            if any(job_object.visible_at > self.now for job_object in self.backend.objects_of(JOB)):
                self._coverage.add("find_omitted")
            return self.adapter.found(self.now)
        if isinstance(call, effects.Start):
            if late:
                self._coverage.add("late_start")
            return self.adapter.land(call, self.now)
        job_object = self.backend.get(JOB, call.obj)
        if job_object is None or isinstance(call, effects.Cessation):
            return self.adapter.land(call, self.now)
        if isinstance(call, effects.Stop):
            self._checker.stop_landed(job_object.obj)
        state_before = job_object.state
        had_requeue_bit = job_object.bit
        reply = self.adapter.land(call, self.now, steps=steps)
        self._count_landing(call, job_object, state_before, late=late)
        if isinstance(call, effects.ClearBit) and had_requeue_bit and not job_object.bit:
            self._coverage.add("bit_restored")
        return reply

    def _count_landing(
        self, call: effects.BackendCall, job_object: BackendObject, state_before: str, *, late: bool
    ) -> None:
        """Update the coverage counters after a call has landed on an object."""
        coverage = self._coverage
        if late:
            coverage.add(f"late_{late_name(call).partition(':')[0]}")
        if isinstance(call, effects.Open):
            if self._checker.cancelled:
                coverage.add("open_after_cancel")
        elif isinstance(call, effects.Stop):
            if job_object.lost:
                coverage.add("stop_on_lost_node")
        elif isinstance(call, effects.BoundedCall):
            if self.now > call.deadline_ns:
                coverage.add("call_in_deadline_window")
            if call.kind == "requeue" and state_before != job_object.state:
                coverage.add("requeue_running" if state_before == "running" else "requeue_revived")
                if self._checker.outcome is not None:
                    coverage.add("requeue_after_outcome")

    def act(self, obj: str, act: Act) -> bool:
        """Let the environment act on an object, and return whether it could."""
        job_object = self.backend.get(JOB, obj)
        if job_object is None or not self.env.do(job_object, act, self.now):
            return False
        if act == "revive":
            self._coverage.add("auto_revived")
        elif act == "lose" and job_object.lost:
            self._coverage.add("node_lost")
        return True

    def objects(self) -> list[BackendObject]:
        """Return the job's objects that are not purged."""
        return self.backend.objects_of(JOB)

    def _on_object_changed(self, job_object: BackendObject, field: str, old: object, new: object) -> None:
        """Forward a change in the backend to the checker and to the execution callback."""
        if job_object.job != JOB:
            return
        if field in _CHECKED_FIELDS:
            self._checker.changed(job_object.obj, field, old, new)
            if field == "state":
                if new == "running":
                    self.execution(job_object.obj, job_object.runs, begins=True)
                elif old in ("running", "stopping") and new != "stopping":
                    self.execution(job_object.obj, job_object.runs, begins=False)
        elif field == "created":
            self._on_object_created(job_object)
        elif field == "purged":
            self._coverage.add("object_purged")
            self.purged_at[job_object.obj] = self.now

    def _on_object_created(self, job_object: BackendObject) -> None:
        checker = self._checker
        coverage = self._coverage
        if checker.cancelled:
            coverage.add("create_after_cancel")
        if checker.settled:
            coverage.add("create_after_settlement")
        if any(other.id == job_object.id for other in self.backend.objects if other is not job_object):
            coverage.add("id_reused")
        checker.created(job_object.obj, gated=job_object.gated)


def late_name(call: effects.BackendCall) -> str:
    """Return a call's name in schedules, such as `start:1/1` or `requeue:1/1/7`."""
    if isinstance(call, effects.Start):
        return f"start:{call.submission}/{call.attempt}"
    if isinstance(call, effects.BoundedCall):
        return f"{call.kind}:{call.obj}"
    assert not isinstance(call, effects.Find)
    return f"{type(call).__name__.lower()}:{call.obj}"


def _ignore_execution(_obj: str, _run: int, /, *, begins: bool) -> None:
    del begins
