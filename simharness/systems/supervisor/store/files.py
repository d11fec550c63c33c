"""Store a job's record (its append-only event log) as one file per batch of events.

A commit writes and syncs a temporary file, hard-links it to the name of the next version, and syncs
the directory. The link fails if the name exists, so it acts as a compare-and-append and no lock is
needed. Temporary files are never removed, because a suspended commit may still need its file.
`prune` replaces a finished record with a *tombstone*. `codec.py` defines the file format.

All I/O is yielded as calls (see `effects.py`), so this code runs on both simulated and real disks.
An *epoch* is the period between two power cuts. Passing it to each call makes the call fail if a
power cut may have undone the earlier ones.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from simharness.systems.supervisor.config import NO_BUGS, Bugs, SupervisorBug
from simharness.systems.supervisor.effects import (
    Batches,
    CommitReply,
    Committed,
    Conflict,
    Down,
    FileSystem,
    FsData,
    FsDone,
    FsExists,
    FsLink,
    FsList,
    FsListing,
    FsMissing,
    FsRead,
    FsSync,
    FsSyncDir,
    FsUnlink,
    FsWrite,
    Process,
    ReadReply,
    Tombstoned,
    Unknown,
)
from simharness.systems.supervisor.events import Batch
from simharness.systems.supervisor.record_transitions import fold
from simharness.systems.supervisor.store.codec import (
    GENESIS,
    RECORD,
    TOMBSTONE,
    RecordCorrupt,
    StoredBatch,
    Tombstone,
    chain,
    check_owner,
    check_tombstone,
    decode_entry,
    encode_entry,
    encode_tombstone,
    record_name,
    temporary_name,
    verified_entry,
    version_of,
)

FS: Final[FileSystem] = "record"
_TOMB_TEMPORARY: Final = "t-TOMB"


class _VerifiedFile(NamedTuple):
    """A batch file whose place in the hash chain has been checked."""

    name: str
    data: bytes
    entry: StoredBatch


class FileStore:
    """A `Store` on a directory. Each process has its own instance, which caches the verified files.

    Args:
        job: The job whose record it is; a directory that holds another job's is refused.
        bugs: The enabled planted bugs.
    """

    def __init__(self, job: str, bugs: Bugs = NO_BUGS) -> None:
        self._job = job
        self._bugs = bugs
        self._verified_files: list[_VerifiedFile] = []
        """The files verified so far, in version order and without gaps."""
        self._durable_count = 0
        """How many of those are known to be durable. A power cut may still remove the later ones."""
        self._verified_entries: list[StoredBatch] = []
        """The entries of `_verified_files`, ready to be returned."""
        self._verified_listing: Mapping[str, bytes] | None = None
        """The listing that was verified last. A simulated disk returns the same object until it changes."""

    @property
    def head(self) -> str:
        """Digest of the last batch that was verified."""
        return self._verified_files[-1].entry.digest if self._verified_files else GENESIS

    def read(self, have: int) -> Process[ReadReply]:
        """Verify the record, and return the batches after the first `have`.

        Raises:
            RecordCorrupt: If the record cannot be trusted.
        """
        listing = yield FsList(fs=FS)
        entries = self._read_entries(listing)
        if entries is None:
            return Tombstoned()
        if len(entries) < have:
            raise RecordCorrupt(file=record_name(have), rule="a batch that was read once stays")
        if SupervisorBug.READ_WITHOUT_BARRIER not in self._bugs:
            # A writer may not have synced its batch yet, and we must not act on one that can be lost.
            barrier = yield FsSyncDir(fs=FS, epoch=_epoch(listing))
            if not isinstance(barrier, FsDone):
                return Down()
            self._durable_count = len(entries)
        return Batches(version=len(entries), batches=tuple([entry.batch for entry in entries[have:]]))

    def commit(self, expected: int, batch: Batch, mutation_id: str) -> Process[CommitReply]:
        """Append `batch` if the record is at version `expected`.

        Raises:
            RecordCorrupt: If the record cannot be trusted.
        """
        listing = yield FsList(fs=FS)
        entries = self._read_entries(listing)
        if entries is None:
            return Tombstoned()
        epoch = _epoch(listing)
        for version, entry in enumerate(entries, start=1):
            if entry.mutation_id == mutation_id:
                # An earlier try of this commit succeeded, but may not be durable yet.
                return (yield from self._sync_commit(version, epoch))
        if len(entries) < expected:
            raise RecordCorrupt(file=record_name(expected), rule="a batch that was read once stays")
        if len(entries) > expected:
            return Conflict()
        previous = entries[-1].digest if entries else GENESIS
        temporary = temporary_name(mutation_id)
        data = encode_entry(chain(previous, batch, mutation_id))
        for call in (
            FsWrite(fs=FS, name=temporary, data=data, epoch=epoch),
            FsSync(fs=FS, name=temporary, epoch=epoch),
        ):
            reply = yield call
            if not isinstance(reply, FsDone):
                return Unknown()
        return (yield from self._link(temporary, expected + 1, epoch))

    def _link(self, temporary: str, version: int, epoch: int) -> Process[CommitReply]:
        """Publish a synced temporary file as `version`, unless that version exists or was pruned."""
        name = record_name(version)
        linked = yield FsLink(fs=FS, old=temporary, new=name, epoch=epoch)
        if isinstance(linked, FsExists):
            return Conflict()
        if not isinstance(linked, FsDone):
            return Unknown()
        if SupervisorBug.TOMBSTONE_IGNORED not in self._bugs:
            # Pruning frees the names of old versions, so a suspended commit can link one by mistake.
            tomb = yield FsRead(fs=FS, name=TOMBSTONE, epoch=epoch)
            if isinstance(tomb, FsData):
                yield FsUnlink(fs=FS, name=name, epoch=epoch)
                return Tombstoned()
            if not isinstance(tomb, FsMissing):
                return Unknown()
        if SupervisorBug.COMMIT_WITHOUT_DIR_SYNC in self._bugs:
            return Committed(version=version)
        return (yield from self._sync_commit(version, epoch))

    def _sync_commit(self, version: int, epoch: int) -> Process[CommitReply]:
        reply = yield FsSyncDir(fs=FS, epoch=epoch)
        return Committed(version=version) if isinstance(reply, FsDone) else Unknown()

    def _read_entries(self, listing: object) -> list[StoredBatch] | None:
        """Return the verified batches in a listing, or None if it has a tombstone."""
        assert isinstance(listing, FsListing), "a reply of another call"
        files = listing.files
        tomb = files.get(TOMBSTONE)
        if tomb is not None:
            check_tombstone(tomb, self._job)
            return None
        if SupervisorBug.SKIP_CHAIN_CHECK in self._bugs:
            return [decode_entry(name, files[name]) for name in _batch_names(files)]
        self._verify(files)
        return self._verified_entries

    def _verify(self, files: Mapping[str, bytes]) -> None:
        """Bring the cache up to date with a listing, verifying only the files that are new or changed."""
        if files is self._verified_listing:
            return
        verified_files = self._verified_files
        unchanged_count = 0
        for name, data, _ in verified_files:
            if files.get(name) != data:
                break
            unchanged_count += 1
        if unchanged_count < self._durable_count:
            raise RecordCorrupt(
                file=record_name(unchanged_count + 1), rule="a batch that was read once stays as it was"
            )
        del verified_files[unchanged_count:]
        for name in _batch_names(files, unchanged_count):
            data = files[name]
            entry = verified_entry(name, data, self.head)
            if not verified_files:
                check_owner(name, entry, self._job)
            verified_files.append(_VerifiedFile(name, data, entry))
        batch_file_count = sum([name[0] == RECORD for name in files])
        if batch_file_count != len(verified_files):
            _refuse_gap(files, len(verified_files))
        self._verified_entries = [entry for _, _, entry in verified_files]
        self._verified_listing = files


def _batch_names(files: Mapping[str, bytes], after: int = 0) -> Iterator[str]:
    """Yield the names of the batches after the first `after`, until one is missing."""
    version = after + 1
    while (name := record_name(version)) in files:
        yield name
        version += 1


def _refuse_gap(files: Mapping[str, bytes], count: int) -> None:
    later_versions = [version for name in files if (version := version_of(name)) is not None and version > count]
    if later_versions:
        raise RecordCorrupt(file=record_name(count + 1), rule="no batch is missing before the last")


def _epoch(listing: object) -> int:
    assert isinstance(listing, FsListing), "a reply of another call"
    return listing.epoch


def prune(job: str, bugs: Bugs = NO_BUGS) -> Process[bool]:
    """Replace a closed (settled) record with its tombstone. Safe to repeat after any interruption.

    Returns:
        Whether the tombstone is durable and every batch gone; False if the record is not settled or power was cut.

    Raises:
        RecordCorrupt: If the record cannot be trusted.
    """
    store = FileStore(job, bugs)
    reply = yield from store.read(0)
    if isinstance(reply, Batches):
        has_tombstone = yield from _write_tombstone(store, job, reply, bugs)
        if not has_tombstone:
            return False
    elif not isinstance(reply, Tombstoned):
        return False
    listing = yield FsList(fs=FS)
    epoch = _epoch(listing)
    assert isinstance(listing, FsListing)
    if TOMBSTONE not in listing.files:
        return False
    # Sync the tombstone first. Otherwise a power cut could leave a partial record without one.
    durable = yield FsSyncDir(fs=FS, epoch=epoch)
    if not isinstance(durable, FsDone):
        return False
    for name in sorted(listing.files):
        if version_of(name) is not None:
            reply_to_unlink = yield FsUnlink(fs=FS, name=name, epoch=epoch)
            if not isinstance(reply_to_unlink, FsDone | FsMissing):
                return False
    done = yield FsSyncDir(fs=FS, epoch=epoch)
    return isinstance(done, FsDone)


def _write_tombstone(store: FileStore, job: str, record: Batches, bugs: Bugs) -> Process[bool]:
    """Write the tombstone if the record is settled, and return whether it now exists."""
    state = fold(record.batches, bugs)
    if not state.settled:
        return False
    assert state.outcome is not None
    tombstone = Tombstone(job=job, version=record.version, head=store.head, outcome=state.outcome.state)
    written = yield FsWrite(fs=FS, name=_TOMB_TEMPORARY, data=encode_tombstone(tombstone))
    if not isinstance(written, FsDone):
        return False
    for call in (
        FsSync(fs=FS, name=_TOMB_TEMPORARY, epoch=written.epoch),
        FsLink(fs=FS, old=_TOMB_TEMPORARY, new=TOMBSTONE, epoch=written.epoch),
    ):
        reply = yield call
        if not isinstance(reply, FsDone | FsExists):
            return False
    return True
