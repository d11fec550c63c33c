"""The setting `directory`: guests see a real directory at its own path, and their changes go to the peer's disk (ruling EX14).

A copy of the whole project would be slow with `.git` and `node_modules`, and each edit would change the image and repeat `setup`.
Linux's overlayfs needs privileges. So the tracer copies a path to the disk just before its first change, even its removal.
From then on the disk alone says whether that path exists. The copy is durable and the change is an ordinary one, so disk faults,
snapshots and `setup` need no special case. A directory that exists on both sides is *merged*: guests open the real one, which
takes no virtual time, and list the names of both.
"""

import os
import posixpath
import shutil
import stat
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from simharness.processes.disk.disk_calls import PROJECT_CHANGES
from simharness.processes.tracer.shared import bytecode
from simharness.processes.tracer.shared.peer_disk import INSTALLED_NS, PeerDisk

_TOOL_OUTPUTS: Final = (bytecode.CACHE_DIRECTORY, ".hypothesis", ".pytest_cache", ".simharness", ".coverage")


def real_names(directory: str) -> list[str]:
    """Return the names in a real directory, without those that a test creates between two runs.

    Python lists each directory on its search path. One more name there moves later objects, and some programs use their `id`.
    """
    names = sorted(os.listdir(directory))
    return [name for name in names if name not in _TOOL_OUTPUTS and not name.startswith(".coverage.")]


class Overlay:
    """The changes of one peer to a real directory. Its methods take normalised absolute paths, as guests see them.

    Args:
        root: The real directory, without symbolic links. If it is empty, the overlay covers nothing.
        excluded: Paths below it that stay real.
        disk: The disk of the peer.
        note_read: Gets each real path on which a copy depends. A directory that was listed ends with a slash.
    """

    def __init__(self, root: str, excluded: Iterable[str], disk: PeerDisk, note_read: Callable[[str], None]) -> None:
        self.root, self.changes = root, f"{disk.files}{PROJECT_CHANGES}"
        self._excluded = tuple([f"{path}/" for path in excluded])
        self._disk, self._note_read = disk, note_read
        # The list is on the disk, so a removed file stays removed after a restart and after `setup`.
        self._list = Path(f"{self.changes}-copied")
        names = self._list.read_bytes().split(b"\0")[:-1] if self._list.exists() else []
        self._copied = {root + os.fsdecode(name) for name in names}

    def covers(self, path: str) -> bool:
        """Tell whether changes of a path go to the disk."""
        return bool(self.root) and f"{path}/".startswith(f"{self.root}/") and not f"{path}/".startswith(self._excluded)

    def on_disk(self, path: str) -> str:
        """Return the real path that the peer's own version of a file has, or would have."""
        return self.changes + path[len(self.root) :]

    def is_merged(self, path: str) -> bool:
        """Tell whether a path is a directory both on the real machine and on the disk."""
        return self.covers(path) and stat.S_ISDIR(_mode(self.on_disk(path))) and stat.S_ISDIR(_mode(path))

    def is_changed(self, path: str) -> bool:
        """Tell whether a covered path must be looked up on the disk."""
        current = self.root
        for name in path[len(self.root) :].split("/")[1:]:
            current += f"/{name}"
            if current not in self._copied and not _mode(self.on_disk(current)):
                return False
            if not self.is_merged(current):
                return True
        return False

    def entries(self, directory: str, opened: str = "") -> dict[str, str]:
        """Return the real file for each name in a real directory, relative to it. `opened` is its link in `/proc`."""
        real = {name: name for name in real_names(opened or directory) if f"{directory}/{name}" not in self._copied}
        own = sorted(os.listdir(self.on_disk(directory))) if self.is_merged(directory) else []
        return real | {name: self.on_disk(f"{directory}/{name}") for name in own}

    def copy(self, path: str) -> None:
        """Copy a real path and its parents to the disk, once. A directory is copied without its entries."""
        if path in self._copied:
            return
        if path != self.root:
            self.copy(parent := posixpath.dirname(path))
            if not self.is_merged(parent):
                return
        if not (mode := _mode(path)):
            return
        if not _mode(self.on_disk(path)):  # else the setting `files` has put one there
            self._create_copy(path, mode)
        self._copied.add(path)
        with self._list.open("ab") as file:
            file.write(os.fsencode(path[len(self.root) :]) + b"\0")

    def copy_entries(self, path: str, *, is_moved: bool) -> None:
        """Prepare a copied directory to be moved or removed. One entry is enough to make a removal fail."""
        if self.is_merged(path):
            self._note_read(f"{path}/")
            for name in sorted(self.entries(path))[: None if is_moved else 1]:
                self.copy(f"{path}/{name}")
                self.copy_entries(f"{path}/{name}", is_moved=is_moved)

    def _create_copy(self, path: str, mode: int) -> None:
        target = self.on_disk(path)
        self._note_read(path)
        self._disk.calls.log.note_result()  # the copy may get the inode number of a file that was just removed
        if stat.S_ISLNK(mode):
            os.symlink(os.readlink(path), target)
        elif stat.S_ISDIR(mode):
            os.mkdir(target)
            os.chmod(target, mode & 0o777 | 0o700)
        elif stat.S_ISREG(mode):
            shutil.copyfile(path, target)
            os.chmod(target, mode & 0o777 | 0o600)
        else:
            os.mknod(target, mode)
        self._disk.has_links |= stat.S_ISLNK(mode)
        self._disk.has_fifos |= stat.S_ISFIFO(mode)
        self._disk.note_created(target, INSTALLED_NS)


def _mode(path: str) -> int:
    """Return the mode of a path, or 0 if it does not exist."""
    try:
        return os.lstat(path).st_mode
    except OSError:
        return 0
