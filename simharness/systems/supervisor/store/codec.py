"""The on-disk format of a job's record (its append-only event log), as used by `store/files.py`.

Each batch of events is one JSON file, named after its version: `r000001`, `r000002`, and so on. A
file includes the digest of its predecessor, so the files form a hash chain that exposes corruption.
It also holds the commit's *mutation id*, by which a retried commit recognises its own batch. When a
finished record is pruned, a *tombstone* file replaces the batches.
"""

import hashlib
from functools import lru_cache
from typing import Final

import msgspec

from simharness.systems.supervisor.events import Batch, JobDeclared, OutcomeState, encode_batch

TOMBSTONE: Final = "TOMB"
RECORD: Final = "r"
"""The name prefix of a committed batch."""

TEMPORARY: Final = "t"
"""The name prefix under which a batch is written before it is committed."""

GENESIS: Final = ""
"""The value of `previous` in the first batch."""


class RecordCorrupt(Exception):  # noqa: N818 - the design's word: a verdict on a record, not an error of ours
    """The record cannot be trusted, because `file` violates `rule`."""

    def __init__(self, *, file: str, rule: str) -> None:
        super().__init__(f"file: {file}\nrule: {rule}")
        self.file = file
        self.rule = rule


class RecordForeign(RecordCorrupt):
    """The record is intact, but belongs to another job."""


class StoredBatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The content of one file. `previous` is the digest of the batch before it."""

    batch: Batch = msgspec.field(name="e")
    digest: str = msgspec.field(name="h")
    mutation_id: str = msgspec.field(name="m")
    previous: str = msgspec.field(name="p")


class Tombstone(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The summary of a pruned record. `head` is the digest of its last batch."""

    job: str
    version: int
    head: str
    outcome: OutcomeState


_ENCODER: Final = msgspec.json.Encoder(order="sorted")
_ENTRY_DECODER: Final = msgspec.json.Decoder(StoredBatch)
_TOMBSTONE_DECODER: Final = msgspec.json.Decoder(Tombstone)


def record_name(version: int) -> str:
    """Return the name of the file of a version, counted from 1."""
    return f"{RECORD}{version:06}"


def version_of(name: str) -> int | None:
    """Return the version whose file has this name, or None if it is not a batch's name."""
    digits = name.removeprefix(RECORD)
    if not (digits.isascii() and digits.isdecimal()):
        return None
    version = int(digits)
    return version if record_name(version) == name and version > 0 else None


def temporary_name(mutation_id: str) -> str:
    """Return the name of a commit's temporary file.

    Each commit needs its own name: the file stays hard-linked to the committed batch, so reusing it
    would overwrite that batch.
    """
    return f"{TEMPORARY}-{mutation_id.replace('#', '-')}"


def chain(previous: str, batch: Batch, mutation_id: str) -> StoredBatch:
    """Build the stored form of a batch, given the digest of the previous batch."""
    digest = hashlib.blake2b(previous.encode(), digest_size=16)
    digest.update(encode_batch(batch))
    digest.update(mutation_id.encode())
    return StoredBatch(batch=batch, digest=digest.hexdigest(), mutation_id=mutation_id, previous=previous)


def encode_entry(entry: StoredBatch) -> bytes:
    """Return the content of an entry's file: canonical JSON."""
    return _ENCODER.encode(entry)


def decode_entry(name: str, data: bytes) -> StoredBatch:
    """Parse a batch file without verifying its digest.

    Raises:
        RecordCorrupt: If the file is not JSON of the schema.
    """
    try:
        return _ENTRY_DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise RecordCorrupt(file=name, rule="a batch is one JSON object of the record's schema") from None


def verify_entry(name: str, data: bytes, entry: StoredBatch, previous: str) -> None:
    """Check that a file follows the batch with digest `previous`, and that no byte has changed.

    Raises:
        RecordCorrupt: If either check fails.
    """
    if entry.previous != previous:
        raise RecordCorrupt(file=name, rule="a batch names the digest of the batch before it")
    if encode_entry(chain(previous, entry.batch, entry.mutation_id)) != data:
        raise RecordCorrupt(file=name, rule="a batch's bytes are canonical and match its digest")


@lru_cache(maxsize=256)  # each new process reads the whole record again
def verified_entry(name: str, data: bytes, previous: str) -> StoredBatch:
    """Decode and verify a file.

    Raises:
        RecordCorrupt: If it is not an entry, or not the one that followed `previous`.
    """
    entry = decode_entry(name, data)
    verify_entry(name, data, entry, previous)
    return entry


def check_owner(name: str, entry: StoredBatch, job: str) -> None:
    """Check that the first batch declares this job.

    Raises:
        RecordForeign: If it declares another.
        RecordCorrupt: If it declares none.
    """
    first_event = entry.batch[0] if entry.batch else None
    if not isinstance(first_event, JobDeclared):
        raise RecordCorrupt(file=name, rule="a record begins with its job's declaration")
    if first_event.job != job:
        raise RecordForeign(file=name, rule=f"the directory holds the record of job {first_event.job}, not of {job}")


def encode_tombstone(tombstone: Tombstone) -> bytes:
    """Return the content of the tombstone's file."""
    return _ENCODER.encode(tombstone)


def check_tombstone(data: bytes, job: str) -> Tombstone:
    """Return the tombstone of a record.

    Raises:
        RecordCorrupt: If the file is not a valid tombstone.
        RecordForeign: If it is another job's.
    """
    try:
        tombstone = _TOMBSTONE_DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise RecordCorrupt(file=TOMBSTONE, rule="a tombstone is one JSON object of its schema") from None
    if tombstone.job != job:
        rule = f"the directory holds the tombstone of job {tombstone.job}, not of {job}"
        raise RecordForeign(file=TOMBSTONE, rule=rule)
    return tombstone
