"""The state of one run: the clock, the disks, the lock table, the scheduler, the record, and the processes by name."""

from collections.abc import Callable, Iterable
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
from simharness.systems.supervisor.world.operator_questions import Waits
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
    """Shared by everything that acts in a run.

    Args:
        draws: Process draws, keyed draws and the schedule of the seed.
        profile: The seed's parameters.
        bugs: The enabled planted bugs, fixed for the run.
        record: Keep trace records.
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
        self.seen: set[str] = set()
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
        self.checkpoints = Files()
        self.memory = MemoryRecord(bugs)
        self.scheduler = SchedulerModel(profile, draws, timing, self.checker, self.seen, bugs)
        self.waits = Waits(self.checker, self.scheduler.objects)
        self.progress = Progress(self.checker, self.scheduler.objects)
        self.ledger = Ledger(self.checker, self.seen, bugs, self._judge, lambda: bool(self.scheduler.purged_at))
        self.exits: dict[str, int] = {}
        self.by_pid: dict[str, SimProcess] = {}
        self.ready: dict[str, int] = {}
        """When each process may go on, in spawn order. A separate dictionary, because every step reads all of it."""

    def _judge(self, state: JobState, event: ev.JobEvent) -> None:
        self.waits.recorded(state, event)
        self.progress.recorded(state, event)

    def clock(self) -> int:
        """Return the current time, in nanoseconds since the first tick."""
        return self.now

    def may_use(self, process: SimProcess, call: effects.Find) -> bool:
        """Return whether a supervisor may act on the result of its Find."""
        return process.supervises and call.version == self.ledger.state.version and not self.ledger.tampered

    def note(self, verb: str, target: str, arg: str = "") -> None:
        """Note a fault or another drawn event of this step, as an entry of a schedule."""
        if self.causes is not None and (entry := ScheduleEntry(0, verb, target, arg)) not in self.causes.drawn:
            self.causes.drawn.append(entry)

    def store_of(self, process: SimProcess) -> WatchedStore:
        """Open the record for one incarnation."""
        if self.profile.store == "memory":
            inner: effects.Store = MemoryStore()
        else:
            inner = FileStore(JOB, self.bugs)
        owns = self._owns(process.name) if process.supervises else _always
        return WatchedStore(inner, process.name, self.ledger, self.checker, self.seen, process.watch, owns)

    def _owns(self, name: str) -> Callable[[], bool]:
        return lambda: self.lock.owns(name)

    def requeue_open(self) -> bool:
        """Return whether the acknowledged record has an open requeue call."""
        return bool(self.ledger.state.open_calls(kind="requeue"))

    def tombstone(self) -> bool:
        """Return whether the record's disk shows a tombstone."""
        return TOMBSTONE in self.record.listing().files


def _always() -> bool:
    return True
