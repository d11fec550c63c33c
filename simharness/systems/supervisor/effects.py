"""The interface between supervisors and the outside world: every call and every reply.

Supervisors perform no I/O themselves. A process is a generator that yields one of these calls and
is sent the reply, as in `reply = yield Find(version=3)`. A simulation can therefore delay, fail or
interleave any call. No simulated time passes between two yields.

The *record* is the job's append-only log of event batches, and its *version* is the number of
batches. The *backend* is the batch scheduler, where each successful Start creates an *object*,
named by `obj`. A backend call carries the record version on which the decision to send it was
based.
"""

from collections.abc import Generator, Mapping
from typing import Literal, Protocol, TypeVar

import msgspec

from simharness.systems.supervisor.events import Batch, CallKind

FileSystem = Literal["record", "checkpoint"]
ObjectState = Literal["pending", "running", "stopping", "ended"]


class _Value(msgspec.Struct, frozen=True, kw_only=True):
    """Shared settings: immutable, compared by value."""


# --- calls: time, lock -----------------------------------------------------------------------------------------------


class Sleep(_Value, frozen=True, kw_only=True):
    """Wait until the clock shows `until_ns` or later. Reply: `Ok`."""

    until_ns: int


class AcquireLock(_Value, frozen=True, kw_only=True):
    """Ask the lock table for the job's lock. Reply: `Ok`, or `Refused` if another owner has it."""


# --- calls: record store in memory -----------------------------------------------------------------------------------


class MemRead(_Value, frozen=True, kw_only=True):
    """Read the batches after the first `have`. Reply: `Batches` or `Down`."""

    have: int


class MemCommit(_Value, frozen=True, kw_only=True):
    """Append `batch` if the record is at version `expected`. Reply: `Committed`, `Conflict` or `Unknown`."""

    expected: int
    batch: Batch
    mutation_id: str


# --- calls: files ----------------------------------------------------------------------------------------------------
# `epoch` counts a file system's power cuts. A call with an outdated epoch does nothing and gets
# `FsStale`, which tells the caller that its unsynced work may be lost. None skips this check.


class FsList(_Value, frozen=True, kw_only=True):
    """List the directory with the contents of all files at one instant. Reply: `FsListing`."""

    fs: FileSystem


class FsRead(_Value, frozen=True, kw_only=True):
    """Read one file. Reply: `FsData`, `FsMissing` or `FsStale`."""

    fs: FileSystem
    name: str
    epoch: int | None = None


class FsWrite(_Value, frozen=True, kw_only=True):
    """Create or overwrite a file, which is not durable until `FsSync`. Reply: `FsDone` or `FsStale`."""

    fs: FileSystem
    name: str
    data: bytes
    epoch: int | None = None


class FsSync(_Value, frozen=True, kw_only=True):
    """Make a file's content durable. Reply: `FsDone`, `FsMissing` or `FsStale`."""

    fs: FileSystem
    name: str
    epoch: int | None = None


class FsLink(_Value, frozen=True, kw_only=True):
    """Hard-link `old` as `new`, unless `new` exists. Reply: `FsDone`, `FsExists`, `FsMissing` or `FsStale`."""

    fs: FileSystem
    old: str
    new: str
    epoch: int | None = None


class FsRename(_Value, frozen=True, kw_only=True):
    """Rename `old` to `new`, replacing any existing file. Reply: `FsDone`, `FsMissing` or `FsStale`."""

    fs: FileSystem
    old: str
    new: str
    epoch: int | None = None


class FsUnlink(_Value, frozen=True, kw_only=True):
    """Remove a directory entry. Reply: `FsDone`, `FsMissing` or `FsStale`."""

    fs: FileSystem
    name: str
    epoch: int | None = None


class FsSyncDir(_Value, frozen=True, kw_only=True):
    """Make all names of the directory durable. Reply: `FsDone` or `FsStale`."""

    fs: FileSystem
    epoch: int | None = None


# --- calls: backend --------------------------------------------------------------------------------------------------


class Start(_Value, frozen=True, kw_only=True):
    """Create an object that is *gated*, so it cannot run yet. Reply: `Created`, `Refused` or `Unknown`."""

    submission: int
    attempt: int
    version: int


class Open(_Value, frozen=True, kw_only=True):
    """Remove an object's gate, so that it can run. Reply: `Ok` or `Unknown`."""

    obj: str
    version: int


class Stop(_Value, frozen=True, kw_only=True):
    """End an object. Reply: `Ok` (accepted, which proves nothing) or `Unknown`."""

    obj: str
    version: int


class Find(_Value, frozen=True, kw_only=True):
    """List the job's objects. Reply: `Found` or `Unknown`."""

    version: int


class BoundedCall(_Value, frozen=True, kw_only=True):
    """Hold, release or requeue an object (Slurm only). Reply: `Ok`, `Refused` or `Unknown`.

    The call is refused if it starts after `deadline_ns`, and has no effect later than
    `Timing.call_bound_ns` after that deadline. After `Ok`, it has no further effect.
    """

    call_id: str
    kind: CallKind
    obj: str
    deadline_ns: int
    version: int


class ClearBit(_Value, frozen=True, kw_only=True):
    """Revoke an object's permission to be requeued (Slurm only). Reply: `Ok` or `Unknown`."""

    obj: str
    version: int


class Cessation(_Value, frozen=True, kw_only=True):
    """Ask whether any process of the job is left on any node (slurm). Reply: `Ceased` or `Unknown`."""

    obj: str
    version: int


# --- replies ---------------------------------------------------------------------------------------------------------


class Ok(_Value, frozen=True, kw_only=True):
    """The call was accepted."""


class Refused(_Value, frozen=True, kw_only=True):
    """The call had no effect and never will."""


class Unknown(_Value, frozen=True, kw_only=True):
    """The call may have taken effect, may still do so later, or may be lost."""


class Created(_Value, frozen=True, kw_only=True):
    """The Start created this object."""

    obj: str


class View(_Value, frozen=True, kw_only=True):
    """One object as a Find shows it."""

    obj: str
    submission: int
    attempt: int
    alive: bool
    """Whether `state` is anything but "ended"."""
    gated: bool
    state: ObjectState
    cause: str | None = None
    """Why the object ended."""
    held: bool = False
    bit: bool = False
    """Whether the scheduler may requeue the object, even after it has ended."""
    lost: bool = False
    """Whether the object's node is unreachable."""
    runs: int = 0
    """How many times the object has been requeued."""


class Found(_Value, frozen=True, kw_only=True):
    """The job's objects at one instant, without those too young to be shown."""

    views: tuple[View, ...]


class Ceased(_Value, frozen=True, kw_only=True):
    """Whether no process of the job is left."""

    ceased: bool


class Batches(_Value, frozen=True, kw_only=True):
    """The record is at `version`; `batches` are those asked for."""

    version: int
    batches: tuple[Batch, ...]


class Committed(_Value, frozen=True, kw_only=True):
    """The batch is in the record, durably, as version `version`."""

    version: int


class Conflict(_Value, frozen=True, kw_only=True):
    """The batch was not appended, because the record is no longer at the expected version."""


class Down(_Value, frozen=True, kw_only=True):
    """The store does not answer; ask again."""


class Tombstoned(_Value, frozen=True, kw_only=True):
    """The record was closed and pruned."""


class FsListing(_Value, frozen=True, kw_only=True):
    """The content of every file, by name."""

    epoch: int
    files: Mapping[str, bytes]


class FsData(_Value, frozen=True, kw_only=True):
    """A file's content."""

    epoch: int
    data: bytes


class FsDone(_Value, frozen=True, kw_only=True):
    """Done, in this epoch."""

    epoch: int


class FsExists(_Value, frozen=True, kw_only=True):
    """The name is taken."""


class FsMissing(_Value, frozen=True, kw_only=True):
    """There is no such file."""


class FsStale(_Value, frozen=True, kw_only=True):
    """The epoch named in the call is over: power was cut since."""


BackendCall = Start | Open | Stop | Find | BoundedCall | ClearBit | Cessation
MemCall = MemRead | MemCommit
FsCall = FsList | FsRead | FsWrite | FsSync | FsLink | FsRename | FsUnlink | FsSyncDir
SeamCall = Sleep | AcquireLock | MemCall | FsCall | BackendCall
"""Anything that a process may yield."""
BackendReply = Ok | Refused | Unknown | Created | Found | Ceased
ReadReply = Batches | Down | Tombstoned
CommitReply = Committed | Conflict | Unknown | Tombstoned
FsReply = FsListing | FsData | FsDone | FsExists | FsMissing | FsStale
Reply = BackendReply | ReadReply | CommitReply | FsReply

T = TypeVar("T")
Process = Generator[SeamCall, Reply, T]
"""A generator that yields calls, receives their replies, and returns a `T`."""


class Context(Protocol):
    """What an incarnation (one start of a supervisor) can query without yielding a call.

    The answers can change at any yield, so do not cache them.
    """

    @property
    def incarnation(self) -> str:
        """Name of this incarnation, such as `sup0.3`; never used twice."""

    @property
    def draining(self) -> bool:
        """Whether the process was asked to shut down gracefully."""

    def now(self) -> int:
        """Return the current time, in nanoseconds."""

    def owns_lock(self) -> bool:
        """Return whether the lock table names this incarnation as an owner."""

    def may_acquire(self) -> bool:
        """Return whether the lock is free, or granted to every process."""


class Store(Protocol):
    """A job's record."""

    def read(self, have: int) -> Process[ReadReply]:
        """Read the batches after the first `have`. Raises: RecordCorrupt if the record cannot be trusted."""

    def commit(self, expected: int, batch: Batch, mutation_id: str) -> Process[CommitReply]:
        """Append `batch` if the record is at version `expected`. Raises: RecordCorrupt if it cannot be trusted."""
