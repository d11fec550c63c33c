"""Execute the calls that simulated processes yield, and apply their faults.

A simulated process is a generator that yields a call (see `effects.py`) and waits for the reply.
`World` passes the waiting process to `Calls.execute`, which routes its call to one of:

- the batch scheduler, which runs the job. A Find call lists what the scheduler has of the job;
- the lock that the job's supervisors compete for;
- the job's *record*, an append-only log of event batches that is kept in memory or on a disk;
- the disk with the job's checkpoints.

A call's *fault mode* says what goes wrong. Either the schedule prescribes it, or `ModeChooser` draws
it. For example, the schedule entry `0 run sup0 reply_lost` executes the commit at which `sup0`
waits: the batch is appended, but `sup0` gets `Unknown`. With `fails`, it gets the same reply and
nothing is appended. The scheduler applies the modes of its own calls. Calls to the lock and to the
checkpoint disk have no modes.

The invariant checker judges a process by what was true when its call executed, so the handlers
notify it at that moment. `coverage` collects the names of the rare situations that a run reaches.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from simharness.systems.supervisor import effects
from simharness.systems.supervisor.store.codec import TOMBSTONE
from simharness.systems.supervisor.world.mode_chooser import ModeChooser
from simharness.systems.supervisor.world.processes import SimProcess
from simharness.systems.supervisor.world.world_state import WorldState

_OPERATION_BY_KIND: Final = {"hold": "Hold", "release": "Release", "requeue": "Requeue"}
_OK: Final = effects.Ok()
_CHECKPOINT_DIGITS: Final = 8


class UnknownCallError(Exception):
    """A process yielded a value that is not one of the calls in `effects.py`."""


class Calls:
    """Routes calls to the components in a `WorldState`. It has no changing state of its own.

    Every handler takes the process, its call and the scheduled mode, and returns the reply.
    """

    def __init__(self, state: WorldState, modes: ModeChooser) -> None:
        self.modes = modes
        self._scheduler = state.scheduler
        self._lock = state.lock
        self._memory = state.memory
        self._record_disk = state.record
        self._checkpoints = state.checkpoints
        self._checker = state.checker
        self._ledger = state.ledger
        self._coverage = state.coverage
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
        """Execute the call at which a process waits, and return the reply without resuming it.

        `mode` is the fault mode that the schedule prescribes, or None to draw one.
        """
        call = process.call
        return self._handlers[type(call)](process, call, mode)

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
        mode = self.modes.mode_of(process, operation, scheduled_mode)
        return self._scheduler.call(call, mode, address=f"{process.name}/{process.call_count}")

    def _find(self, process: SimProcess, call: effects.Find, scheduled_mode: str | None) -> effects.BackendReply:
        if process.is_supervisor and self.modes.hits_outage(process):
            self._coverage.add("outage")
            return effects.Unknown()
        mode = self.modes.mode_of(process, "Find", scheduled_mode)
        # With `reply_late`, the Find itself succeeds now. `World` holds the reply back.
        return self._scheduler.call(call, "fails" if mode == "fails" else "ok", address="")

    # --- the record --------------------------------------------------------------------------------------------------

    def _mem_read(self, process: SimProcess, call: effects.MemRead, _mode: str | None) -> effects.ReadReply:
        """Read the in-memory record, which never fails."""
        self._checker.read_begins(process.name)
        return self._memory.read(call)

    def _mem_commit(
        self, process: SimProcess, call: effects.MemCommit, scheduled_mode: str | None
    ) -> effects.CommitReply:
        mode = self.modes.mode_of(process, "MemCommit", scheduled_mode)
        if mode == "fails":
            self._coverage.add("commit_failed")
            return effects.Unknown()
        reply = self._memory.commit(call)
        if isinstance(reply, effects.Committed):
            # The batch is now in the record for good, so check it even if the reply is lost.
            self._ledger.acknowledge(reply.version, call.batch)
            if mode == "reply_lost":
                self._coverage.add("commit_reply_lost")
        return effects.Unknown() if mode == "reply_lost" else reply

    def _call_disk(self, process: SimProcess, call: effects.FsCall, scheduled_mode: str | None) -> effects.FsReply:
        """Execute a file call. The record's disk is handled inline, since it gets most of them."""
        if call.fs == "checkpoint":
            return self._call_checkpoint_disk(process, call)
        if isinstance(call, effects.FsList):
            # A read begins with this listing, and must detect any corruption that precedes it.
            self._checker.read_begins(process.name)
            return self._record_disk.listing()
        reply = self._record_disk.execute(call)
        if isinstance(call, effects.FsLink) and call.new == TOMBSTONE and isinstance(reply, effects.FsDone):
            self._coverage.add("tombstoned")

        is_committing = process.watch.batch is not None
        if is_committing and isinstance(call, effects.FsLink | effects.FsSyncDir):
            return self._maybe_lose_commit_reply(process, call, reply, scheduled_mode)
        return reply

    def _maybe_lose_commit_reply(
        self, process: SimProcess, call: effects.FsCall, reply: effects.FsReply, scheduled_mode: str | None
    ) -> effects.FsReply:
        """Return the reply to a commit's link or directory sync, or pretend that the call failed.

        The file store commits by writing a file, linking it to its final name, and syncing the
        directory. The commit takes effect with the link. From then on, the reply `FsStale` acts as
        a lost reply, because it makes the store report an unknown result. `WatchedStore` resets
        `watch.linked` at the start of each commit.
        """
        watch = process.watch
        if isinstance(call, effects.FsLink):
            watch.linked = isinstance(reply, effects.FsDone)
        if watch.linked and self.modes.mode_of(process, "FileCommit", scheduled_mode) == "reply_lost":
            self._coverage.add("commit_reply_lost")
            return effects.FsStale()
        return reply

    def _call_checkpoint_disk(self, process: SimProcess, call: effects.FsCall) -> effects.FsReply:
        """Execute a file call, and keep the checker informed about checkpoints.

        A supervisor lists this disk to choose where the job resumes. The checker requires it to
        find every checkpoint that was durable at that moment, so it must also hear of each sync.
        """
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
    """Return the steps of the checkpoints among file names: `00000042.<trainer>` has step 42."""
    steps = []
    for name in names:
        digits, dot, _ = name.partition(".")
        if dot and len(digits) == _CHECKPOINT_DIGITS and digits.isdigit():
            steps.append(int(digits))
    return steps
