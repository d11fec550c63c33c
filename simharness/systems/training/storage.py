"""Durable storage for training processes: atomic files, the start count, and the hub's journal.

The journal is a write-ahead log. The hub syncs each entry before it sends a message that depends on
it. An entry records a view (a numbered list of members), the commit of a step, or a rollback, which
begins a new generation.

The log is split into segments, `journal.000000` and so on. Each entry is framed by its length and a
checksum. A power loss can tear the end of a segment, so reading stops at the first damaged entry, and
a restarted hub always begins a new segment.
"""

import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from simharness.systems.training.events import TrainingAbort
from simharness.systems.training.plan import Member
from simharness.systems.training.state import DIGEST_BYTES, digest

_INCARNATION: Final = "incarnation"
CHECKPOINT: Final = "checkpoint"
_SEGMENT_PREFIX: Final = "journal."
_SEGMENT_BYTES: Final = 1 << 16
_CHECKSUM_BYTES: Final = 4
_FRAME: Final = struct.Struct(f"<H{_CHECKSUM_BYTES}s")  # body length, checksum
_MEMBER: Final = struct.Struct("<HI")  # worker, incarnation

# A body starts with its tag. Views and commits are followed by their members.
_VIEW_TAG: Final = b"V"
COMMIT_TAG: Final = b"C"
_ROLLBACK_TAG: Final = b"R"
_VIEW: Final = struct.Struct("<cII")  # tag, generation, view
_COMMIT: Final = struct.Struct(f"<cIII{DIGEST_BYTES}s{DIGEST_BYTES}s")  # tag, generation, view, step, reduction, base
_ROLLBACK: Final = struct.Struct(f"<cII{DIGEST_BYTES}s")  # tag, generation, step, base


class CheckpointDisk(Protocol):
    """A flat directory. A new file is durable after both `sync` and `sync_dir`.

    Reading or deleting a missing file raises `FileNotFoundError`.
    """

    def list(self) -> tuple[str, ...]:
        """Return every name, sorted."""

    def read(self, name: str) -> bytes:
        """Return the content of a file."""

    def write(self, name: str, data: bytes, *, append: bool = False) -> None:
        """Replace the content of a file, or add to its end."""

    def sync(self, name: str) -> None:
        """Make the content of a file durable."""

    def sync_dir(self) -> None:
        """Make names durable."""

    def rename(self, name: str, new: str) -> None:
        """Rename a file, replacing any file that has the new name."""

    def unlink(self, name: str) -> None:
        """Delete a file."""


def write_atomically(disk: CheckpointDisk, name: str, data: bytes) -> None:
    """Replace a file atomically and durably."""
    temporary = f"{name}.tmp"
    with suppress(FileNotFoundError):
        disk.unlink(temporary)
    disk.write(temporary, data)
    disk.sync(temporary)
    disk.rename(temporary, name)
    disk.sync_dir()


def read_if_exists(disk: CheckpointDisk, name: str) -> bytes | None:
    """Return the content of a file, or None if there is none."""
    try:
        return disk.read(name)
    except FileNotFoundError:
        return None


def next_incarnation(disk: CheckpointDisk) -> int:
    """Increment the start count on the disk and return it. The first start is number 1."""
    number = int.from_bytes(read_if_exists(disk, _INCARNATION) or b"", "little") + 1
    write_atomically(disk, _INCARNATION, number.to_bytes(4, "little"))
    return number


class LastCommit(NamedTuple):
    """The newest commit of any generation."""

    generation: int
    view: int
    step: int
    reduction: bytes
    members: tuple[Member, ...]


class Journal:
    """The hub's log, and the state that results from replaying it.

    Only `_apply_entry` changes the public attributes, so a restart rebuilds the same values.
    `step` is the next step to commit. `generation` and `view` never decrease.

    Args:
        disk: The hub's disk. The constructor replays the segments on it.
        guards: Whether to raise `TrainingAbort` for an entry that goes backwards.
        start: The digest of the initial state.
    """

    def __init__(self, disk: CheckpointDisk, *, guards: bool, start: bytes) -> None:
        self._disk = disk
        self._guards = guards
        self.generation = self.view = self.step = 0
        self.last: LastCommit | None = None
        self.fresh: bytes | None = start
        """The digest of the generation's starting state, or None once the generation has a commit."""
        self.known: dict[int, bytes] = {0: start}
        """By step, the digest of each state that no rollback has undone.

        A commit names only the state that it starts from, so the result of the last commit is missing.
        """
        segments = [name for name in disk.list() if name.startswith(_SEGMENT_PREFIX)]
        for name in segments:
            for body in _read_entries(disk.read(name)):
                self._apply_entry(body)
        self._next_segment = len(segments)
        # Pretend that the segment is full, so that the first entry begins a new one.
        self._segment_size = _SEGMENT_BYTES

    def issue(self, members: Sequence[Member]) -> None:
        """Log a view with the next view number."""
        self._append(_VIEW.pack(_VIEW_TAG, self.generation, self.view + 1) + _pack_members(members))

    def commit(self, reduction: bytes, base: bytes, members: Sequence[Member]) -> None:
        """Commit the current step, given the digests of its gradient sum and of its starting state."""
        body = _COMMIT.pack(COMMIT_TAG, self.generation, self.view, self.step, reduction, base) + _pack_members(members)
        self._append(body)

    def roll_back(self, step: int, base: bytes) -> None:
        """Begin the next generation from the state with this step and digest."""
        self._append(_ROLLBACK.pack(_ROLLBACK_TAG, self.generation + 1, step, base))

    def _append(self, body: bytes, *, sync: bool = True) -> None:
        """Apply an entry and write it. Only a planted bug turns `sync` off."""
        self._apply_entry(body)
        if self._segment_size >= _SEGMENT_BYTES:
            self._segment_name = f"{_SEGMENT_PREFIX}{self._next_segment:06}"
            self._segment_size = 0
            self._next_segment += 1
        frame = _FRAME.pack(len(body), digest(body)[:_CHECKSUM_BYTES]) + body
        self._disk.write(self._segment_name, frame, append=True)
        if sync:
            self._disk.sync(self._segment_name)
        if self._segment_size == 0:  # a new file needs a durable directory entry too
            self._disk.sync_dir()
        self._segment_size += len(frame)

    def _apply_entry(self, body: bytes) -> None:
        """Apply an entry, whether it was read or just written."""
        if body.startswith(_VIEW_TAG):
            _, generation, view = _VIEW.unpack_from(body)
            self._check_order("view", (generation, view), (self.generation, self.view + 1))
            self.generation = generation
            self.view = view
        elif body.startswith(COMMIT_TAG):
            _, generation, view, step, reduction, base = _COMMIT.unpack_from(body)
            self._check_order("commit", (generation, view, step), (self.generation, self.view, self.step))
            self.last = LastCommit(generation, view, step, reduction, _unpack_members(body[_COMMIT.size :]))
            self.known[step] = base
            self.step = step + 1
            self.fresh = None
        else:
            _, generation, step, base = _ROLLBACK.unpack_from(body)
            self._check_order("generation", (generation,), (self.generation + 1,))
            self.generation = generation
            self.step = step
            self.fresh = base
            self.known = {earlier: state for earlier, state in self.known.items() if earlier < step}
            self.known[step] = base

    def _check_order(self, entry_kind: str, entry: tuple[int, ...], expected: tuple[int, ...]) -> None:
        if self._guards and entry < expected:
            raise TrainingAbort("journal", f"a {entry_kind} goes back: {entry} after {expected}")


def _read_entries(data: bytes) -> list[bytes]:
    """Return the bodies of a segment's entries, up to the first damaged one."""
    entries = []
    offset = 0
    while len(data) >= offset + _FRAME.size:
        length, checksum = _FRAME.unpack_from(data, offset)
        body = data[offset + _FRAME.size : offset + _FRAME.size + length]
        if len(body) != length or digest(body)[:_CHECKSUM_BYTES] != checksum:
            break
        entries.append(body)
        offset += _FRAME.size + length
    return entries


def _pack_members(members: Sequence[Member]) -> bytes:
    return b"".join([_MEMBER.pack(*member) for member in members])


def _unpack_members(data: bytes) -> tuple[Member, ...]:
    return tuple([Member(*pair) for pair in _MEMBER.iter_unpack(data)])
