"""A world that is driven by hand while one kind of backend call fails forever, and the bound of its liveness in seconds.

Supervisors take each step as soon as they can, so a late question is their fault and not the schedule's.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from simharness.support.units import NS_PER_S
from simharness.systems.supervisor.backend import BackendObject
from simharness.systems.supervisor.config import NO_BUGS, Bugs
from simharness.systems.supervisor.state import JobState
from simharness.systems.supervisor.world.fault_modes import LastingFault
from simharness.systems.supervisor.world.params import Shape, draw
from simharness.systems.supervisor.world.schedule import ENV, parse
from simharness.systems.supervisor.world.schedule_source import Draws, HypothesisSchedule
from simharness.systems.supervisor.world.world import World

BOUND_S: Final = 360
"""Three Starts of 45 s each, 180 s until a question, and some polls."""
BOUND_WITH_RESTARTS_S: Final = 720
"""The bound if supervisors crash again and again. Each runs for at least 20 s and is then down for up to 60 s."""
_LOOK_S: Final = 20

Action = tuple[str, int]
"""A command of the operator or an act of the scheduler, and the seconds that pass after it."""

NEEDS: Final[Mapping[str, tuple[Action, ...]]] = {
    "Find": (),
    "Start": (),
    "Open": (),
    "Stop": (("place", 10), ("cancel", 0)),
    "Hold": (("hold", 0),),
    "Release": (("hold", 30), ("release", 0)),
    "Requeue": (("place", 10), ("requeue", 0)),
    "ClearBit": (("place", 10), ("crashed_requeue", 0), ("complete", 0)),
    "Cessation": (("place", 10), ("preempt", 0)),
}
"""Backend call -> the actions after which a launched job needs it. A Cessation also needs a shared checkpoint."""

_PLAIN: Final[Mapping[str, Any]] = {
    "class": "plain",
    "store": "memory",
    "supervisors": 1,
    "lock": "exclusive",
    "kinds": [],
    "shared": False,
    "node_loss": "resubmit",
    "abandon": "auto",
    "tamper": "none",
}


class DrivenJob:
    """One job without random faults. The caller acts as the scheduler and as the operator.

    Args:
        shape: The scheduler.
        seed: Decides the times of restarts, stops and checkpoints.
        given: Profile fields, under their scenario names.
        bugs: The enabled planted bugs.
    """

    def __init__(
        self, shape: Shape, seed: int = 0, given: Mapping[str, Any] | None = None, bugs: Bugs = NO_BUGS
    ) -> None:
        draws = Draws.of_seed(seed)
        self._schedule = HypothesisSchedule()
        profile = draw(draws, shape, {**_PLAIN, **(given or {})})
        self.world = World(draws, profile, schedule=self._schedule, bugs=bugs)
        self.lifetime_s: int | None = None
        """If set, each supervisor crashes after so many seconds."""
        self._born: dict[str, int] = {}
        self._requeue: tuple[str, int] | None = None
        """The execution that the operator wants requeued."""

    @property
    def record(self) -> JobState:
        """The state of the acknowledged record."""
        return self.world.ledger.state

    @property
    def canonical(self) -> BackendObject | None:
        """The canonical object of the last submission, as the scheduler has it."""
        current = self.record.current
        return next((one for one in self.world.scheduler.objects() if current and one.obj == current.canonical), None)

    def play(self, *entries: str) -> None:
        """Perform entries of a schedule, such as `0 person cancel`.

        Raises:
            Violation: If an invariant is broken.
        """
        for entry in entries:
            self._schedule.choose(parse(entry))
            while not self._schedule.over:
                self.world.step()

    def wait(self, seconds: int) -> None:
        """Let each process go on whenever it is ready."""
        world = self.world
        end_ns = self.world.now + seconds * NS_PER_S
        while (first := min((at_ns, pid) for pid, at_ns in world.ready.items()))[0] <= end_ns:
            at_ns, pid = first
            process = world.by_pid[pid]
            age_ns = 0 if process.body is None else at_ns - self._born.setdefault(process.name, at_ns)
            dies = process.supervises and self.lifetime_s is not None and age_ns >= self.lifetime_s * NS_PER_S
            self.play(f"{max(0, at_ns - world.now)} {'crash' if dies else 'run'} {pid}")
        self.play(f"{end_ns - world.now} idle")

    def fail(self, call: str, mode: str) -> None:
        """Let every call of one kind end in `mode` from now on."""
        self.world.calls.lasting = LastingFault(call, mode)

    def heal(self) -> None:
        """End the lasting fault."""
        self.world.calls.lasting = None

    def act(self, actions: Iterable[Action]) -> None:
        """Perform the actions that are possible. `crashed_requeue` is a requeue that leaves its bit set."""
        for name, seconds in actions:
            one = self.canonical
            calls = self.world.calls
            if name == "crashed_requeue":
                before = calls.lasting
                calls.lasting = LastingFault("Requeue", "crash")
                self.act([("requeue", 10)])
                calls.lasting = before
            elif name not in ENV:
                self.play(f"0 person {name}")
            elif one is not None:
                self.play(f"0 env {one.obj} {name}")
            if name == "requeue" and self.record.requeue_requested and one is not None and one.state == "running":
                self._requeue = one.obj, one.runs
            self.wait(seconds)

    def unfinished(self) -> str | None:
        """Return what the supervisors still have to bring about, by ground truth; None if the job is settled, queued or running."""
        record = self.record
        one = self.canonical
        fault = self.world.calls.lasting
        if record.settled:
            return None
        if one is None or not record.keeps(one.obj) or not one.alive or one.lost:
            return "a running job or the settlement"
        lacks = {
            "a listing": fault is not None and fault.call == "Find",
            "the Open": one.gated,
            "the Release": one.held,
            "the Requeue": self._requeue == (one.obj, one.runs),
            "the ClearBit": one.bit,
        }
        return next((what for what, is_missing in lacks.items() if is_missing), None)

    def check_liveness(self) -> None:
        """Wait for progress or a question, but not beyond the bound.

        Raises:
            AssertionError: If neither comes, or if a job that is over runs on although Stops work.
        """
        bound_s = BOUND_S if self.lifetime_s is None else BOUND_WITH_RESTARTS_S
        fault = self.world.calls.lasting
        for _ in range(bound_s // _LOOK_S):
            self.wait(_LOOK_S)
            missing = None if self.questions() else self.unfinished()
            for one in self.world.scheduler.objects():
                can_stop = one.obj in self.record.objects and not one.lost and (fault is None or fault.call != "Stop")
                if self.record.outcome is not None and one.alive and can_stop:
                    missing = f"the Stop of {one.obj}"
            if missing is None:
                return
        raise AssertionError(f"after {bound_s} s the job still waits for {missing}; questions: {self.questions()}")

    def questions(self) -> list[str]:
        """Return the ids of the open questions."""
        return [asked.id for asked in self.record.escalations.values() if asked.answered_at is None]
