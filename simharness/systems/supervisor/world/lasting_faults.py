"""A scripted supervisor run that checks liveness while one type of scheduler call keeps failing.

The liveness property and the tests use `DrivenJob` to play both the scheduler and the operator.
Within a time limit, the job must then be queued or running, be finished, or have an open question
to the operator. Supervisors run as soon as they are ready, so a missed limit cannot be blamed on an
unfair schedule.

For example, this checks that the operator is asked if every Stop is dropped:

    job = DrivenJob("slurm")
    job.wait(30)
    job.fail("Stop", "dropped")
    job.act(NEEDS["Stop"])  # run the job, then cancel it
    job.check_liveness()

Everything is played as schedule entries of the form `<delay in ns> <verb> <arguments>`, in which
`person` is the operator and `env` the scheduler. The *record* is the job's event log, and says what
should be true. An *object* is the scheduler's entry for the job, and shows what is true.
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
from simharness.systems.supervisor.world.schedule_source import JOB, Draws, HypothesisSchedule
from simharness.systems.supervisor.world.world import World

BOUND_S: Final = 360
"""The time limit: three Start attempts of 45 s each, 180 s until a question is due, and some polls."""
BOUND_WITH_RESTARTS_S: Final = 720
"""The bound if supervisors crash again and again. Each runs for at least 20 s and is then down for up to 60 s."""
_CHECK_INTERVAL_S: Final = 20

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
"""For each call, the actions that make a supervisor send it. Cessation also needs `shared` checkpoints."""

_FAULT_FREE_PROFILE: Final[Mapping[str, Any]] = {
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
    """One job without random faults, driven by the caller.

    A typical test calls `wait` to let the job launch, then `fail`, `act` and `check_liveness`.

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
        profile = draw(draws, shape, {**_FAULT_FREE_PROFILE, **(given or {})})
        self.world = World(draws, profile, schedule=self._schedule, bugs=bugs)
        self.lifetime_s: int | None = None
        """If set, each supervisor crashes after so many seconds."""
        self._started_ns: dict[str, int] = {}
        """When `wait` first saw each incarnation (one start of a process) running."""
        self._requeue: tuple[str, int] | None = None
        """The execution that the operator wants requeued, as its object and requeue count."""

    @property
    def record(self) -> JobState:
        """The state of the acknowledged record."""
        return self.world.ledger.state

    @property
    def canonical(self) -> BackendObject | None:
        """The scheduler object that was chosen to run the latest submission, if it exists."""
        submission = self.record.current
        if submission is None or submission.canonical is None:
            return None
        return self.world.scheduler.backend.get(JOB, submission.canonical)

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
        """Let time pass, running each process as soon as it is ready."""
        world = self.world
        end_ns = self.world.now + seconds * NS_PER_S
        while True:
            at_ns, pid = min((ready_ns, pid) for pid, ready_ns in world.ready.items())
            if at_ns > end_ns:
                break
            process = world.by_pid[pid]
            age_ns = 0
            if process.body is not None:
                age_ns = at_ns - self._started_ns.setdefault(process.name, at_ns)
            is_too_old = self.lifetime_s is not None and age_ns >= self.lifetime_s * NS_PER_S
            verb = "crash" if process.is_supervisor and is_too_old else "run"
            self.play(f"{max(0, at_ns - world.now)} {verb} {pid}")
        self.play(f"{end_ns - world.now} idle")

    def fail(self, call: str, mode: str) -> None:
        """Let every call of one kind end in `mode` from now on."""
        self.world.calls.modes.lasting = LastingFault(call, mode)

    def heal(self) -> None:
        """End the lasting fault."""
        self.world.calls.modes.lasting = None

    def act(self, actions: Iterable[Action]) -> None:
        """Perform the actions in order, skipping any that are impossible.

        `crashed_requeue` is a requeue during which the scheduler crashes, leaving the object's
        requeue permission set.
        """
        for name, seconds in actions:
            if name == "crashed_requeue":
                self._crash_during_requeue()
            elif name == "requeue":
                self._request_requeue()
            elif name not in ENV:
                self.play(f"0 person {name}")
            elif self.canonical is not None:
                self.play(f"0 env {self.canonical.obj} {name}")
            self.wait(seconds)

    def _crash_during_requeue(self) -> None:
        modes = self.world.calls.modes
        previous_fault = modes.lasting
        self.fail("Requeue", "crash")
        self._request_requeue()
        self.wait(seconds=10)
        modes.lasting = previous_fault

    def _request_requeue(self) -> None:
        """Request a requeue, and remember which execution it must replace, if any."""
        job_object = self.canonical
        self.play("0 person requeue")
        if self.record.requeue_requested and job_object is not None and job_object.state == "running":
            self._requeue = job_object.obj, job_object.runs

    def unfinished(self) -> str | None:
        """Describe what supervisors still have to do, or return None if the job is as its record demands."""
        record = self.record
        job_object = self.canonical
        fault = self.world.calls.modes.lasting
        if record.settled:
            return None
        if job_object is None or not record.keeps(job_object.obj) or not job_object.alive or job_object.lost:
            return "a running job or the settlement"
        outstanding = {
            "a listing": fault is not None and fault.call == "Find",
            "the Open": job_object.gated,
            "the Release": job_object.held,
            "the Requeue": self._requeue == (job_object.obj, job_object.runs),
            "the ClearBit": job_object.bit,
        }
        return next((description for description, is_missing in outstanding.items() if is_missing), None)

    def check_liveness(self) -> None:
        """Run until the supervisors have done their work or asked the operator, up to the time limit.

        Raises:
            AssertionError: If neither comes, or if a job that is over runs on although Stops work.
        """
        bound_s = BOUND_S if self.lifetime_s is None else BOUND_WITH_RESTARTS_S
        fault = self.world.calls.modes.lasting
        for _ in range(bound_s // _CHECK_INTERVAL_S):
            self.wait(_CHECK_INTERVAL_S)
            missing = None if self.questions() else self.unfinished()
            # An open question is no excuse for letting a finished job run on.
            for job_object in self.world.scheduler.objects():
                can_stop = (
                    job_object.obj in self.record.objects
                    and not job_object.lost
                    and (fault is None or fault.call != "Stop")
                )
                if self.record.outcome is not None and job_object.alive and can_stop:
                    missing = f"the Stop of {job_object.obj}"
            if missing is None:
                return
        raise AssertionError(f"after {bound_s} s the job still waits for {missing}; questions: {self.questions()}")

    def questions(self) -> list[str]:
        """Return the ids of the open questions."""
        return [question.id for question in self.record.escalations.values() if question.answered_at is None]
