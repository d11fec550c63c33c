"""Executes the call that a process is parked at: the fault mode, the effect, the reply."""

from typing import TYPE_CHECKING, Any, Final

from simharness.support.units import NS_PER_S, PPM
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.store.codec import TOMBSTONE
from simharness.systems.supervisor.store.memory import MemoryRecord
from simharness.systems.supervisor.world.fault_modes import OUTAGE_NS, POSSIBLE, CallFaults, LastingFault
from simharness.systems.supervisor.world.files import Files
from simharness.systems.supervisor.world.invariants import InvariantChecker
from simharness.systems.supervisor.world.processes import LockTable, SimProcess
from simharness.systems.supervisor.world.record import Ledger
from simharness.systems.supervisor.world.schedule_source import Draws
from simharness.systems.supervisor.world.scheduler_model import SchedulerModel

if TYPE_CHECKING:
    from collections.abc import Callable

_REPLY_LATE: Final = (1 * NS_PER_S, 40 * NS_PER_S)
_BOUNDED: Final = {"hold": "Hold", "release": "Release", "requeue": "Requeue"}
_OK: Final = effects.Ok()
_CHECKPOINT_DIGITS: Final = 8


class UnknownCallError(Exception):
    """A process yielded something that is not a seam call: the run is aborted."""


class Calls:
    """The seam, answered. `faults` and `lasting` end with the main phase. `note` is told of drawn faults."""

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
        seen: set[str],
        faults: dict[str, CallFaults],
        lasting: LastingFault | None,
        note: "Callable[[str, str, str], None]",
    ) -> None:
        self._draws = draws
        self._scheduler = scheduler
        self._checker = checker
        self._ledger = ledger
        self._memory = memory
        self._record = record
        self._checkpoints = checkpoints
        self._lock = lock
        self._seen = seen
        self._note = note
        self.faults = faults
        self.lasting = lasting
        self._do: dict[type, Callable[[SimProcess, Any, str | None], Any]] = {
            effects.Sleep: self._sleep,
            effects.AcquireLock: self._acquire,
            effects.MemRead: self._mem_read,
            effects.MemCommit: self._mem_commit,
            effects.Find: self._find,
            **dict.fromkeys((effects.Start, effects.Open, effects.Stop, effects.BoundedCall), self._backend),
            **dict.fromkeys((effects.ClearBit, effects.Cessation), self._backend),
            **dict.fromkeys((effects.FsList, effects.FsRead, effects.FsWrite, effects.FsSync), self._file),
            **dict.fromkeys((effects.FsLink, effects.FsRename, effects.FsUnlink, effects.FsSyncDir), self._file),
        }
        self.kinds: Final = frozenset(self._do)
        """Everything that is a seam call."""

    def execute(self, process: SimProcess, mode: str | None) -> Any:
        """Execute the parked call now.

        Args:
            process: The process.
            mode: The fault mode, or None for a keyed draw.

        Returns:
            The reply.
        """
        call = process.call
        return self._do[type(call)](process, call, mode)

    def delay_ns(self, process: SimProcess, reply: Any, mode: str | None) -> int:
        """Return how long the reply of a supervisor's Find is under way."""
        if (
            not (process.supervises and isinstance(reply, effects.Found))
            or self.mode_of(process, "Find", mode) != "reply_late"
        ):
            return 0
        return self._draws.span_ns(*_REPLY_LATE, f"reply/{process.name}/{process.calls}")

    def mode_of(self, process: SimProcess, operation: str, given: str | None) -> str:
        """Return the fault mode of a call: the given one if the call has a use for it, else the keyed draw."""
        if given is not None:
            return given if given in POSSIBLE.get(operation, ()) else "ok"
        if not process.supervises:
            return "ok"
        lasting = self.lasting
        if lasting is not None and lasting.call == operation and self._scheduler.now >= lasting.since_ns:
            self._note("run", process.pid, lasting.mode)
            return lasting.mode
        faults = self.faults.get(operation)
        if faults is None:
            return "ok"
        key = self._draws.key(f"mode/{process.name}/{process.calls}")
        if ((key >> 32) * PPM) >> 32 < PPM - faults.ppm:
            return "ok"
        mode = faults.modes[((key & 0xFFFFFFFF) * len(faults.modes)) >> 32]
        self._note("run", process.pid, mode)
        return mode

    def _sleep(self, _process: SimProcess, _call: effects.Sleep, _mode: str | None) -> effects.Ok:
        return _OK

    def _acquire(
        self, process: SimProcess, _call: effects.AcquireLock, _mode: str | None
    ) -> effects.Ok | effects.Refused:
        return _OK if self._lock.acquire(process.name) else effects.Refused()

    def _backend(self, process: SimProcess, call: effects.BackendCall, given: str | None) -> effects.BackendReply:
        operation = _BOUNDED[call.kind] if isinstance(call, effects.BoundedCall) else type(call).__name__
        mode = self.mode_of(process, operation, given)
        if mode == "crash" and not (isinstance(call, effects.BoundedCall) and call.kind == "requeue"):
            mode = "ok"
        return self._scheduler.call(call, mode, f"{process.name}/{process.calls}")

    def _find(self, process: SimProcess, call: effects.Find, given: str | None) -> effects.BackendReply:
        if process.supervises and self._is_out():
            self._seen.add("outage")
            self._note("run", process.pid, "fails")
            return effects.Unknown()
        mode = self.mode_of(process, "Find", given)
        return self._scheduler.call(call, "fails" if mode == "fails" else "ok", "")

    def _is_out(self) -> bool:
        """Return whether the scheduler answers no Find at this time."""
        outages = self.faults.get("outage")
        return outages is not None and self._draws.ppm(outages.ppm, f"outage/{self._scheduler.now // OUTAGE_NS}")

    # --- the record --------------------------------------------------------------------------------------------------

    def _mem_read(self, process: SimProcess, call: effects.MemRead, _mode: str | None) -> effects.ReadReply:
        self._checker.read_begins(process.name)
        return self._memory.read(call)

    def _mem_commit(self, process: SimProcess, call: effects.MemCommit, given: str | None) -> effects.CommitReply:
        mode = self.mode_of(process, "MemCommit", given)
        if mode == "fails":
            self._seen.add("commit_failed")
            return effects.Unknown()
        reply = self._memory.commit(call)
        if isinstance(reply, effects.Committed):
            self._ledger.acknowledge(reply.version, call.batch)
            if mode == "reply_lost":
                self._seen.add("commit_reply_lost")
        return effects.Unknown() if mode == "reply_lost" else reply

    def _file(self, process: SimProcess, call: effects.FsCall, given: str | None) -> effects.FsReply:
        if call.fs == "checkpoint":
            return self._checkpoint(process, call)
        if isinstance(call, effects.FsList):
            self._checker.read_begins(process.name)
            return self._record.listing()
        reply = self._record.execute(call)
        if isinstance(call, effects.FsLink) and call.new == TOMBSTONE and isinstance(reply, effects.FsDone):
            self._seen.add("tombstoned")
        watch = process.watch
        if watch.batch is None or not isinstance(call, effects.FsLink | effects.FsSyncDir):
            return reply
        if isinstance(call, effects.FsLink):
            watch.linked = isinstance(reply, effects.FsDone)
        if watch.linked and self.mode_of(process, "FileCommit", given) == "reply_lost":
            self._seen.add("commit_reply_lost")
            return effects.FsStale()
        return reply

    def _checkpoint(self, process: SimProcess, call: effects.FsCall) -> effects.FsReply:
        disk = self._checkpoints
        if isinstance(call, effects.FsList):
            if process.supervises:
                self._checker.resolves(process.name)
            return disk.listing()
        reply = disk.execute(call)
        if isinstance(call, effects.FsSync | effects.FsSyncDir) and isinstance(reply, effects.FsDone):
            self._checker.durable(steps_of(disk.durable()))
        return reply


def steps_of(names: Any) -> list[int]:
    """Return the steps of the checkpoints among file names `%08d.<trainer>`."""
    steps = []
    for name in names:
        head, dot, _ = name.partition(".")
        if dot and len(head) == _CHECKPOINT_DIGITS and head.isdigit():
            steps.append(int(head))
    return steps
