"""Keep a job's record (its append-only log of event batches) in memory.

A simulation has one shared `MemoryRecord`, which acts as the server. Each process uses a
`MemoryStore` as its client. The store yields its requests as calls, so the simulation can delay or
fail them before they reach the record.
"""

from simharness.systems.supervisor.config import NO_BUGS, Bugs, SupervisorBug
from simharness.systems.supervisor.effects import (
    Batches,
    CommitReply,
    Committed,
    Conflict,
    Down,
    MemCommit,
    MemRead,
    Process,
    ReadReply,
    Tombstoned,
    Unknown,
)
from simharness.systems.supervisor.events import Batch


class MemoryRecord:
    """A list of batches with an atomic compare-and-append. Its version is the number of batches."""

    def __init__(self, bugs: Bugs = NO_BUGS) -> None:
        self.batches: list[Batch] = []
        self._version_by_mutation_id: dict[str, int] = {}
        self._bugs = bugs

    def read(self, call: MemRead) -> Batches:
        """Answer a read."""
        return Batches(version=len(self.batches), batches=tuple(self.batches[call.have :]))

    def commit(self, call: MemCommit) -> Committed | Conflict:
        """Append a batch at the expected version. A retry of a successful commit gets the same reply."""
        committed_version = self._version_by_mutation_id.get(call.mutation_id)
        if committed_version is not None:
            return Committed(version=committed_version)
        if call.expected != len(self.batches) and SupervisorBug.BLIND_APPEND not in self._bugs:
            return Conflict()
        self.batches.append(call.batch)
        self._version_by_mutation_id[call.mutation_id] = len(self.batches)
        return Committed(version=len(self.batches))


class MemoryStore:
    """A `Store`: every read and every commit is one call."""

    def read(self, have: int) -> Process[ReadReply]:
        """Read the batches after the first `have`."""
        reply = yield MemRead(have=have)
        assert isinstance(reply, Batches | Down | Tombstoned), "a reply of another call"
        return reply

    def commit(self, expected: int, batch: Batch, mutation_id: str) -> Process[CommitReply]:
        """Append `batch` if the record is at version `expected`."""
        reply = yield MemCommit(expected=expected, batch=batch, mutation_id=mutation_id)
        assert isinstance(reply, Committed | Conflict | Unknown | Tombstoned), "a reply of another call"
        return reply
