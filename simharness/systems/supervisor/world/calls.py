"""Execute the calls that simulated processes yield, injecting faults into them.

When `World` runs a process, it passes the process to `Calls.execute`. That routes the pending call
(see `effects.py`) to the batch scheduler, the lock, the job's record or the checkpoint disk.

A call's *fault mode*, such as `ok`, `refused` or `reply_lost`, is either given by the schedule or
drawn. The draw is a hash of the process's name and call number, so asking twice gives the same
mode.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from simharness.support.units import NS_PER_S, PPM
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.store.codec import TOMBSTONE
from simharness.systems.supervisor.store.memory import MemoryRecord
from simharness.systems.supervisor.world.fault_modes import OUTAGE_NS, POSSIBLE_MODES, CallFaults, LastingFault
from simharness.systems.supervisor.world.files import Files
from simharness.systems.supervisor.world.invariants import InvariantChecker
from simharness.systems.supervisor.world.processes import LockTable, SimProcess
from simharness.systems.supervisor.world.record import Ledger
from simharness.systems.supervisor.world.schedule_source import Draws
from simharness.systems.supervisor.world.scheduler_model import SchedulerModel

if TYPE_CHECKING:
    from collections.abc import Callable

_REPLY_DELAY_RANGE_NS: Final = (1 * NS_PER_S, 40 * NS_PER_S)
_OPERATION_BY_KIND: Final = {"hold": "Hold", "release": "Release", "requeue": "Requeue"}
_OK: Final = effects.Ok()
_CHECKPOINT_DIGITS: Final = 8


class UnknownCallError(Exception):
    """A process yielded a value that is not one of the calls in `effects.py`."""


class Calls:
    """Dispatches calls to the components of a world, which `WorldState` describes."""

    def __init__(
        self,
        *,
        draws: Draws,
        scheduler: SchedulerModel,
        checker: InvariantChecker,
        ledger: Ledger,
        memory: MemoryRecord,
        record: Files,
        checkpoints: Files,
        lock: LockTable,
        coverage: set[str],
        faults: dict[str, CallFaults],
        lasting: LastingFault | None,
        log_decision: "Callable[[str, str, str], None]",
    ) -> None:
        self._draws = draws
        self._scheduler = scheduler
        self._checker = checker
        self._ledger = ledger
        self._memory = memory
        self._record = record
        self._checkpoints = checkpoints
        self._lock = lock
        self._coverage = coverage
        """The run's coverage counters."""
        self._log_decision = log_decision
        """Logs a drawn fault as a schedule entry, for the minimiser."""
        self.faults = faults
        """The random faults by operation name. Emptied when the fault-free phase begins."""
        self.lasting = lasting
        """The operation that fails every time, if any. Takes precedence over `faults`."""
        self._handlers: dict[type, Callable[[SimProcess, Any, str | None], Any]] = {
            effects.Sleep: self._sleep,
            effects.AcquireLock: self._acquire,
            effects.MemRead: self._mem_read,
            effects.MemCommit: self._mem_commit,
            effects.Find: self._find,
            **dict.fromkeys((effects.Start, effects.Open, effects.Stop, effects.BoundedCall), self._call_scheduler),
            **dict.fromkeys((effects.ClearBit, effects.Cessation), self._call_scheduler),
            **dict.fromkeys((effects.FsList, effects.FsRead, effects.FsWrite, effects.FsSync), self._call_disk),
            **dict.fromkeys((effects.FsLink, effects.FsRename, effects.FsUnlink, effects.FsSyncDir), self._call_disk),
        }
        self.kinds: Final = frozenset(self._handlers)
        """The call types that a process may yield."""

    def execute(self, process: SimProcess, mode: str | None) -> Any:
        """Execute the parked call now.

        Args:
            process: The process.
            mode: The fault mode, or None for a keyed draw.

        Returns:
            The reply.
        """
        call = process.call
        return self._handlers[type(call)](process, call, mode)

    def delay_ns(self, process: SimProcess, reply: Any, mode: str | None) -> int:
        """Return how long to delay the reply to a Find, or 0 to deliver it immediately."""
        if not process.is_supervisor or not isinstance(reply, effects.Found):
            return 0
        if self.mode_of(process, "Find", mode) != "reply_late":
            return 0
        return self._draws.span_ns(*_REPLY_DELAY_RANGE_NS, f"reply/{process.name}/{process.call_count}")

    def mode_of(self, process: SimProcess, operation: str, scheduled_mode: str | None) -> str:
        """Return the fault mode of a process's pending call. Only supervisors get random faults."""
        if scheduled_mode is not None:
            return scheduled_mode if scheduled_mode in POSSIBLE_MODES.get(operation, ()) else "ok"
        if not process.is_supervisor:
            return "ok"
        lasting = self.lasting
        if lasting is not None and lasting.call == operation and self._scheduler.now >= lasting.since_ns:
            self._log_decision("run", process.pid, lasting.mode)
            return lasting.mode
        faults = self.faults.get(operation)
        if faults is None:
            return "ok"
        # Of 64 random bits, the upper half decides whether a fault strikes and the lower half which.
        bits = self._draws.key(f"mode/{process.name}/{process.call_count}")
        roll_ppm = ((bits >> 32) * PPM) >> 32
        if roll_ppm < PPM - faults.ppm:
            return "ok"
        mode_index = ((bits & 0xFFFFFFFF) * len(faults.modes)) >> 32
        mode = faults.modes[mode_index]
        self._log_decision("run", process.pid, mode)
        return mode

    def _sleep(self, _process: SimProcess, _call: effects.Sleep, _mode: str | None) -> effects.Ok:
        return _OK

    def _acquire(
        self, process: SimProcess, _call: effects.AcquireLock, _mode: str | None
    ) -> effects.Ok | effects.Refused:
        return _OK if self._lock.acquire(process.name) else effects.Refused()

    def _call_scheduler(
        self, process: SimProcess, call: effects.BackendCall, scheduled_mode: str | None
    ) -> effects.BackendReply:
        operation = _OPERATION_BY_KIND[call.kind] if isinstance(call, effects.BoundedCall) else type(call).__name__
        mode = self.mode_of(process, operation, scheduled_mode)
        if mode == "crash" and not (isinstance(call, effects.BoundedCall) and call.kind == "requeue"):
            mode = "ok"
        return self._scheduler.call(call, mode, f"{process.name}/{process.call_count}")

    def _find(self, process: SimProcess, call: effects.Find, scheduled_mode: str | None) -> effects.BackendReply:
        if process.is_supervisor and self._is_out():
            self._coverage.add("outage")
            self._log_decision("run", process.pid, "fails")
            return effects.Unknown()
        mode = self.mode_of(process, "Find", scheduled_mode)
        # With `reply_late`, the Find itself succeeds now. `delay_ns` handles the delay.
        return self._scheduler.call(call, "fails" if mode == "fails" else "ok", "")

    def _is_out(self) -> bool:
        """Return whether the scheduler has an outage. This is drawn once per period of `OUTAGE_NS`."""
        outages = self.faults.get("outage")
        return outages is not None and self._draws.ppm(outages.ppm, f"outage/{self._scheduler.now // OUTAGE_NS}")

    # --- the record --------------------------------------------------------------------------------------------------

    def _mem_read(self, process: SimProcess, call: effects.MemRead, _mode: str | None) -> effects.ReadReply:
        self._checker.read_begins(process.name)
        return self._memory.read(call)

    def _mem_commit(
        self, process: SimProcess, call: effects.MemCommit, scheduled_mode: str | None
    ) -> effects.CommitReply:
        mode = self.mode_of(process, "MemCommit", scheduled_mode)
        if mode == "fails":
            self._coverage.add("commit_failed")
            return effects.Unknown()
        reply = self._memory.commit(call)
        if isinstance(reply, effects.Committed):
            self._ledger.acknowledge(reply.version, call.batch)
            if mode == "reply_lost":
                self._coverage.add("commit_reply_lost")
        return effects.Unknown() if mode == "reply_lost" else reply

    def _call_disk(self, process: SimProcess, call: effects.FsCall, scheduled_mode: str | None) -> effects.FsReply:
        if call.fs == "checkpoint":
            return self._call_checkpoint_disk(process, call)
        if isinstance(call, effects.FsList):
            self._checker.read_begins(process.name)
            return self._record.listing()
        reply = self._record.execute(call)
        if isinstance(call, effects.FsLink) and call.new == TOMBSTONE and isinstance(reply, effects.FsDone):
            self._coverage.add("tombstoned")

        # A commit takes effect when its file is linked. From then on, we can simulate a lost reply
        # with `FsStale`, which makes the store report an unknown result.
        watch = process.watch
        if watch.batch is None or not isinstance(call, effects.FsLink | effects.FsSyncDir):
            return reply
        if isinstance(call, effects.FsLink):
            watch.linked = isinstance(reply, effects.FsDone)
        if watch.linked and self.mode_of(process, "FileCommit", scheduled_mode) == "reply_lost":
            self._coverage.add("commit_reply_lost")
            return effects.FsStale()
        return reply

    def _call_checkpoint_disk(self, process: SimProcess, call: effects.FsCall) -> effects.FsReply:
        disk = self._checkpoints
        if isinstance(call, effects.FsList):
            if process.is_supervisor:
                self._checker.resolves(process.name)
            return disk.listing()
        reply = disk.execute(call)
        if isinstance(call, effects.FsSync | effects.FsSyncDir) and isinstance(reply, effects.FsDone):
            self._checker.durable(checkpoint_steps(disk.durable()))
        return reply


def checkpoint_steps(names: Iterable[str]) -> list[int]:
    """Return the steps of the checkpoints among file names `%08d.<trainer>`."""
    steps = []
    for name in names:
        digits, dot, _ = name.partition(".")
        if dot and len(digits) == _CHECKPOINT_DIGITS and digits.isdigit():
            steps.append(int(digits))
    return steps
