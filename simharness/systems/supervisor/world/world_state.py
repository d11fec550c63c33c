"""The mutable state that all parts of a simulated supervisor run share.

`World` builds one `WorldState` and passes it to the actors and fault injectors. The state includes
the clock, the batch scheduler, the disks, the processes and the checks that observe them. The job's
*record* is the append-only event log through which supervisors coordinate.
"""

from collections.abc import Iterable
from typing import Final

from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.config import NO_BUGS, Bugs, JobSpec, Policy, Timing
from simharness.systems.supervisor.state import JobState
from simharness.systems.supervisor.store.codec import TOMBSTONE
from simharness.systems.supervisor.store.files import FileStore
from simharness.systems.supervisor.store.memory import MemoryRecord, MemoryStore
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.files import Files
from simharness.systems.supervisor.world.invariants import InvariantChecker
from simharness.systems.supervisor.world.operator_questions import QuestionChecker
from simharness.systems.supervisor.world.params import WorldProfile
from simharness.systems.supervisor.world.processes import LockTable, SimProcess
from simharness.systems.supervisor.world.progress import Progress
from simharness.systems.supervisor.world.record import Ledger, WatchedStore
from simharness.systems.supervisor.world.schedule import ScheduleEntry
from simharness.systems.supervisor.world.schedule_source import JOB, Draws
from simharness.systems.supervisor.world.scheduler_model import SchedulerModel
from simharness.systems.supervisor.world.trace import RecordingChecker

BACKEND_CALLS: Final = (
    effects.Start,
    effects.Open,
    effects.Stop,
    effects.BoundedCall,
    effects.ClearBit,
    effects.Cessation,
    effects.Find,
)


class WorldState:
    """The components of one run.

    Only `now` and `quiet` are ever reassigned. Other objects keep references to the remaining
    fields, so those must be changed in place.

    Args:
        draws: Process draws, keyed draws and the schedule of the seed.
        profile: The seed's parameters.
        bugs: The enabled planted bugs, fixed for the run.
        record: Keep trace records.
        causes: Collects a readable log of the run. Implies `record`.
        skip: The invariants to ignore.
    """

    def __init__(
        self,
        draws: Draws,
        profile: WorldProfile,
        *,
        bugs: Bugs = NO_BUGS,
        record: bool = False,
        causes: CauseLog | None = None,
        skip: Iterable[str] = (),
    ) -> None:
        self.draws = draws
        self.profile = profile
        self.bugs = bugs
        self.now = 0
        self.quiet = False
        """Whether the final, fault-free phase has begun."""
        self.coverage: set[str] = set()
        """The coverage counters that this run has hit (see `coverage.py`)."""
        self.checker = RecordingChecker(ev.raw, skip) if record or causes else InvariantChecker(ev.raw, skip)
        self.causes = causes
        timing = Timing(start_wait_ns=profile.start_wait_ns)
        self.spec = JobSpec(
            job=JOB,
            shape=profile.shape,
            policy=Policy(node_lost=profile.node_loss),
            shared=profile.shared,
            abandon=profile.abandon,
            timing=timing,
        )
        self.lock = LockTable(everyone=profile.lock == "everyone")
        self.record = Files()
        """The disk with the job's record, if the profile uses the file store."""
        self.checkpoints = Files()
        self.memory = MemoryRecord(bugs)
        """The job's record, if the profile uses the memory store."""
        self.scheduler = SchedulerModel(profile, draws, timing, self.checker, self.coverage, bugs)
        self.questions = QuestionChecker(self.checker, self.scheduler.objects)
        self.progress = Progress(self.checker, self.scheduler.objects)
        self.ledger = Ledger(
            self.checker, self.coverage, bugs, self._check_event_liveness, lambda: bool(self.scheduler.purged_at)
        )
        """The part of the record that has been acknowledged to any process."""
        self.trainer_exits: dict[str, int] = {}
        """The exit time of each trainer process that has outlived its execution, by pid."""
        self.by_pid: dict[str, SimProcess] = {}
        self.ready: dict[str, int] = {}
        """When each process in `by_pid` can run next, in spawn order. Kept separately because every step
        scans it."""

    def _check_event_liveness(self, state: JobState, event: ev.JobEvent) -> None:
        self.questions.recorded(state, event)
        self.progress.recorded(state, event)

    def clock(self) -> int:
        """Return the current time, in nanoseconds since the first tick."""
        return self.now

    def is_current_find(self, process: SimProcess, call: effects.Find) -> bool:
        """Return whether a supervisor sent this Find, and the record has not changed since."""
        return process.is_supervisor and call.version == self.ledger.state.version and not self.ledger.tampered

    def log_decision(self, verb: str, target: str, arg: str = "") -> None:
        """Log a random decision as a schedule entry, so that the minimiser can make it explicit."""
        if self.causes is None:
            return
        entry = ScheduleEntry(0, verb, target, arg)
        if entry not in self.causes.drawn:
            self.causes.drawn.append(entry)

    def store_of(self, process: SimProcess) -> WatchedStore:
        """Open the record for one incarnation."""
        if self.profile.store == "memory":
            inner: effects.Store = MemoryStore()
        else:
            inner = FileStore(JOB, self.bugs)
        incarnation = process.name

        def is_entitled() -> bool:
            # The operator commits without taking the lock.
            return not process.is_supervisor or self.lock.owns(incarnation)

        return WatchedStore(inner, incarnation, self.ledger, self.checker, self.coverage, process.watch, is_entitled)

    def requeue_open(self) -> bool:
        """Return whether the acknowledged record has an open requeue call."""
        return bool(self.ledger.state.open_calls(kind="requeue"))

    def has_tombstone(self) -> bool:
        """Return whether the record's disk shows a tombstone."""
        return TOMBSTONE in self.record.listing().files
