"""Execute the supervisor's file calls on a directory, either simulated or real.

The file store and the checkpoint code yield calls such as `FsWrite` instead of performing I/O.
Their driver passes each call to `perform`, and sends the reply back.
"""

from typing import Protocol

from simharness.systems.supervisor.effects import (
    FsCall,
    FsData,
    FsDone,
    FsExists,
    FsLink,
    FsList,
    FsListing,
    FsMissing,
    FsRead,
    FsRename,
    FsReply,
    FsStale,
    FsSync,
    FsSyncDir,
    FsUnlink,
    FsWrite,
)


class Directory(Protocol):
    """A flat directory with POSIX-like operations, which raise the usual `OSError` subclasses."""

    @property
    def epoch(self) -> int:
        """How many times power was lost."""

    def list(self) -> tuple[str, ...]:
        """Return every name."""

    def read(self, name: str) -> bytes:
        """Return the content of a file."""

    def write(self, name: str, data: bytes) -> None:
        """Replace the content of a file."""

    def sync(self, name: str) -> None:
        """Make the content of a file durable."""

    def sync_dir(self) -> None:
        """Make every name durable."""

    def link(self, name: str, new: str) -> None:
        """Create a hard link, or raise `FileExistsError` if `new` exists."""

    def rename(self, name: str, new: str) -> None:
        """Rename a file, replacing any existing file called `new`."""

    def unlink(self, name: str) -> None:
        """Remove a directory entry."""


def perform(disk: Directory, call: FsCall, *, shared: bool = False) -> FsReply:
    """Execute one file call. A call whose `epoch` predates the last power cut is rejected as stale.

    Args:
        disk: The directory.
        call: The call.
        shared: Whether other processes may change the directory concurrently, as on a real disk.

    Raises:
        OSError: For all errors of the disk except missing and taken names, which are replies.
    """
    if isinstance(call, FsList):
        return _take_snapshot(disk, shared=shared)
    if call.epoch not in (None, disk.epoch):
        return FsStale()
    try:
        if isinstance(call, FsRead):
            return FsData(epoch=disk.epoch, data=disk.read(call.name))
        _apply_change(disk, call)
    except FileNotFoundError:
        return FsMissing()
    except FileExistsError:
        return FsExists()
    return FsDone(epoch=disk.epoch)


def _apply_change(disk: Directory, call: FsWrite | FsSync | FsLink | FsRename | FsUnlink | FsSyncDir) -> None:
    match call:
        case FsSyncDir():  # The most frequent call: every read of a record makes one.
            disk.sync_dir()
        case FsWrite(name=name, data=data):
            disk.write(name, data)
        case FsSync(name=name):
            disk.sync(name)
        case FsLink(old=old, new=new):
            disk.link(old, new)
        case FsRename(old=old, new=new):
            disk.rename(old, new)
        case FsUnlink(name=name):
            disk.unlink(name)


def _take_snapshot(disk: Directory, *, shared: bool) -> FsListing:
    """Return a consistent snapshot of the directory's names and contents.

    During concurrent changes, a real listing can include a newer file but miss an older one, so we
    retry until two listings agree. Comparing names is enough, because a committed file never
    changes.
    """
    while True:
        names = disk.list()
        try:
            files = {name: disk.read(name) for name in names}
        except FileNotFoundError:
            continue
        if not shared or disk.list() == names:
            return FsListing(epoch=disk.epoch, files=files)
