"""Answers file calls over a crash disk, and knows what of it would outlive a power cut."""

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
    """One simulated file system. Directory listings are cached: they are asked for more often than the disk changes."""

    __slots__ = ("_data_durable", "_disk", "_listing", "_names_changed", "_names_durable")

    def __init__(self) -> None:
        self._disk = CrashDisk()
        self._listing: effects.FsListing | None = None
        self._data_durable: set[str] = set()
        self._names_durable: set[str] = set()
        self._names_changed = False
        """Whether there was anything for a sync of the directory to do."""

    @property
    def epoch(self) -> int:
        """How many times power was lost."""
        return self._disk.epoch

    def listing(self) -> effects.FsListing:
        """Return every file with its content."""
        names = self._listing
        if names is None:
            names = self._listing = effects.FsListing(epoch=self._disk.epoch, files=self._disk.contents())
        return names

    def durable(self) -> list[str]:
        """Return the names whose entry and content would outlive a power cut now, sorted."""
        return sorted(self._names_durable & self._data_durable)

    def execute(self, call: effects.FsCall) -> effects.FsReply:
        """Do what a file call asks for, at this instant."""
        if isinstance(call, effects.FsList):
            return self.listing()
        if isinstance(call, effects.FsSyncDir) and not self._names_changed and call.epoch in (None, self._disk.epoch):
            return effects.FsDone(epoch=self._disk.epoch)  # nothing to do, as after most reads
        reply = perform(self._disk, call)
        if isinstance(reply, effects.FsDone):
            self._follow(call)
        return reply

    def _follow(self, call: effects.FsCall) -> None:
        """Keep track of what is durable."""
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
        self._changed()

    def _changed(self) -> None:
        self._listing = None
        self._names_changed = True

    def cut(self, draw: Callable[[str], int]) -> bool:
        """Lose power; return whether anything was lost with it."""
        before = dict(self.listing().files)
        self._disk.power_cut(SURVIVE_PPM, draw)
        self._listing = None
        after = self.listing().files
        self._names_durable = set(after)
        self._data_durable = set(after)
        return before != after

    def change(self, name: str, data: bytes | None) -> None:
        """Change a file durably without a call, or remove it if `data` is None.

        The new content does not overwrite the old one, which may have other names.
        """
        disk = self._disk
        disk.unlink(name)
        if data is not None:
            disk.write(name, data)
            disk.sync(name)
        disk.sync_dir()
        self._changed()


def batches_of(files: Mapping[str, bytes]) -> list[Batch]:
    """Return the batches of a record's files, in order, up to the first that is missing."""
    batches: list[Batch] = []
    while (data := files.get(record_name(len(batches) + 1))) is not None:
        batches.append(decode_entry("", data).batch)
    return batches
