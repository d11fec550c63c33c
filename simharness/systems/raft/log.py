"""A Raft server's durable state: its term and vote, its log, and its latest snapshot.

The state lives in two JSON files, `ballot` and `log`, each of which is replaced atomically.
A restarted server recovers by creating a new `Log` on the same disk.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol, TypeVar

import msgspec

from simharness.systems.raft.messages import Entry

T = TypeVar("T")


class LogDisk(Protocol):
    """A directory of files. A write is durable after `sync`, a new name after `sync_dir`."""

    def read(self, name: str) -> bytes:
        """Return the content of a file; FileNotFoundError if there is none."""

    def write(self, name: str, data: bytes) -> None:
        """Replace the content of a file."""

    def sync(self, name: str) -> None:
        """Make the content of a file durable."""

    def sync_dir(self) -> None:
        """Make names durable."""

    def rename(self, name: str, new: str) -> None:
        """Rename a file and replace the one that has the new name."""

    def unlink(self, name: str) -> None:
        """Remove a file."""


class Ballot(msgspec.Struct, frozen=True):
    """The current term, and the candidate that got this server's vote in it."""

    term: int = 0
    voted_for: str | None = None


class Snapshot(msgspec.Struct, frozen=True):
    """The state after all entries up to `last_index`. `last_term` is the term of that entry."""

    last_index: int = 0
    last_term: int = 0
    state: str = ""


class _LogFile(msgspec.Struct, frozen=True):
    """A snapshot and the entries after it. They share a file, so that a crash cannot separate them."""

    snapshot: Snapshot = Snapshot()
    entries: tuple[Entry, ...] = ()


class Log:
    """The log of one server. Indices start at 1. Every change is durable when the method returns.

    The snapshot replaces all entries up to `snapshot.last_index`, so `_entries[0]` always has the
    index `snapshot.last_index + 1`. Change `ballot` and `snapshot` through the `save_...` methods.

    Each change writes the whole file. That is simple, and fast enough while snapshots keep the log short.
    """

    def __init__(self, disk: LogDisk) -> None:
        self._disk = disk
        self.ballot = self._load("ballot", Ballot())
        file = self._load("log", _LogFile())
        self.snapshot = file.snapshot
        self._entries = list(file.entries)

    @property
    def last_index(self) -> int:
        """The index of the last entry; 0 if there never was one."""
        return self.snapshot.last_index + len(self._entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry; 0 if there never was one."""
        return self._entries[-1].term if self._entries else self.snapshot.last_term

    def __len__(self) -> int:
        """Return the number of entries after the snapshot."""
        return len(self._entries)

    def entry(self, index: int) -> Entry:
        """Return the entry at `index`, which must be after the snapshot and at most `last_index`."""
        return self._entries[index - self.snapshot.last_index - 1]

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry, or None if the log does not contain it."""
        if index == self.snapshot.last_index:
            return self.snapshot.last_term
        if self.snapshot.last_index < index <= self.last_index:
            return self.entry(index).term
        return None

    def entries_after(self, index: int) -> tuple[Entry, ...]:
        """Return all entries after `index`. `index` must not be before the last index of the snapshot."""
        return tuple(self._entries[index - self.snapshot.last_index :])

    def write_after(self, index: int, entries: Sequence[Entry]) -> None:
        """Replace everything after `index` by `entries`."""
        self._entries[index - self.snapshot.last_index :] = entries
        self._save("log", _LogFile(self.snapshot, tuple(self._entries)))

    def save_ballot(self, ballot: Ballot) -> None:
        """Save the term and the vote."""
        self.ballot = ballot
        self._save("ballot", ballot)

    def save_snapshot(self, snapshot: Snapshot, entries: Sequence[Entry]) -> None:
        """Replace the whole log by a snapshot and the entries after it."""
        self.snapshot = snapshot
        self._entries = list(entries)
        self._save("log", _LogFile(snapshot, tuple(entries)))

    def _load(self, name: str, default: T) -> T:
        try:
            return msgspec.json.decode(self._disk.read(name), type=type(default))
        except FileNotFoundError:
            return default

    def _save(self, name: str, value: msgspec.Struct) -> None:
        """Write a new file and rename it, so that a crash leaves either the old content or the new one."""
        temporary = f"{name}.tmp"
        with suppress(FileNotFoundError):
            self._disk.unlink(temporary)
        self._disk.write(temporary, msgspec.json.encode(value))
        self._disk.sync(temporary)
        self._disk.rename(temporary, name)
        self._disk.sync_dir()
