"""A simulated disk for the supervisor's file calls, which tracks what would survive a power cut.

A world has two of these disks, one for the job's record and one for its checkpoints. As on a POSIX
file system, a file is durable only once both its content and its directory have been synced.
"""

from collections.abc import Callable, Mapping
from typing import Final

from simharness.simulator.disk.crash import CrashDisk
from simharness.systems.supervisor import effects
from simharness.systems.supervisor.events import Batch
from simharness.systems.supervisor.store.codec import decode_entry, record_name
from simharness.systems.supervisor.store.port import perform

SURVIVE_PPM: Final = 300_000
"""How likely a directory entry that was never synced survives a power cut."""


class Files:
    """One flat directory on a `CrashDisk`."""

    __slots__ = ("_data_durable", "_disk", "_listing", "_names_changed", "_names_durable")

    def __init__(self) -> None:
        self._disk = CrashDisk()
        self._listing: effects.FsListing | None = None
        """The cached listing, or None after a change. Listings are far more frequent than changes."""
        self._data_durable: set[str] = set()
        """The files whose content has been synced since it was last written."""
        self._names_durable: set[str] = set()
        """The names that the last directory sync covered, unless they were replaced since."""
        self._names_changed = False
        """False if the directory has not changed since its last sync."""

    @property
    def epoch(self) -> int:
        """How many times power was lost."""
        return self._disk.epoch

    def listing(self) -> effects.FsListing:
        """Return every file with its content."""
        if self._listing is None:
            self._listing = effects.FsListing(epoch=self._disk.epoch, files=self._disk.contents())
        return self._listing

    def durable(self) -> list[str]:
        """Return the names whose entry and content would outlive a power cut now, sorted."""
        return sorted(self._names_durable & self._data_durable)

    def execute(self, call: effects.FsCall) -> effects.FsReply:
        """Execute a file call and return its reply."""
        if isinstance(call, effects.FsList):
            return self.listing()
        if isinstance(call, effects.FsSyncDir) and not self._names_changed and call.epoch in (None, self._disk.epoch):
            # Fast path: every read of the record syncs the directory, which is usually unchanged.
            return effects.FsDone(epoch=self._disk.epoch)
        reply = perform(self._disk, call)
        if isinstance(reply, effects.FsDone):
            self._track_durability(call)
        return reply

    def _track_durability(self, call: effects.FsCall) -> None:
        """Update the durability sets and the cache after a successful call."""
        match call:
            case effects.FsSync(name=name):
                self._data_durable.add(name)
                return
            case effects.FsSyncDir():
                self._names_durable = set(self._disk.list())
                self._names_changed = False
                return
            case effects.FsWrite(name=name):
                self._data_durable.discard(name)
            case effects.FsLink(old=old, new=new) | effects.FsRename(old=old, new=new):
                if old in self._data_durable:
                    self._data_durable.add(new)
                else:
                    self._data_durable.discard(new)
                self._names_durable.discard(new)
            case _:
                pass
        self._mark_changed()

    def _mark_changed(self) -> None:
        self._listing = None
        self._names_changed = True

    def cut(self, draw: Callable[[str], int]) -> bool:
        """Cut the power, and return whether any data was lost. `draw` decides what survives."""
        before = dict(self.listing().files)
        self._disk.power_cut(SURVIVE_PPM, draw)
        self._listing = None
        after = self.listing().files
        self._names_durable = set(after)
        self._data_durable = set(after)
        return before != after

    def change(self, name: str, data: bytes | None) -> None:
        """Tamper with a file: replace it durably, or remove it if `data` is None.

        The file is unlinked first, so other hard links keep the old content.
        """
        disk = self._disk
        disk.unlink(name)
        if data is not None:
            disk.write(name, data)
            disk.sync(name)
        disk.sync_dir()
        self._mark_changed()


def batches_of(files: Mapping[str, bytes]) -> list[Batch]:
    """Return the batches of a record's files, in order, up to the first that is missing."""
    batches: list[Batch] = []
    while (data := files.get(record_name(len(batches) + 1))) is not None:
        batches.append(decode_entry("", data).batch)
    return batches
