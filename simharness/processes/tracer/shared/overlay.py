"""A copy-on-write view of the user's project, for a peer with the `directory` setting.

The peer's processes (guests) see the real directory at its usual path, but their changes go to the
peer's simulated disk. `file_system.py` copies a path to the disk just before its first change, even
if that change is a removal. From then on, the disk alone says whether the path exists. The copy is
durable and the change is an ordinary disk operation, so disk faults, snapshots and `setup` need no
special case.

A directory that exists on both sides is *merged*. Guests open the real directory, which takes no
virtual time, and a listing shows the names from both sides.

Linux's overlayfs would need privileges. Copying the whole project would be slow with `.git` and
`node_modules`, and each edit would change the disk image and so repeat `setup`.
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
    """List a real directory, without the files that test tools create between runs.

    Python lists each directory on its search path. An extra name changes the addresses of later
    objects, and some programs depend on their `id`.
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
        self.root = root
        self.changes = f"{disk.files}{PROJECT_CHANGES}"
        self._excluded = tuple([f"{path}/" for path in excluded])
        self._disk = disk
        self._note_read = note_read
        # The list is on the disk, so a removed file stays removed after a restart and after `setup`.
        self._copied_list_file = Path(f"{self.changes}-copied")
        names = self._copied_list_file.read_bytes().split(b"\0")[:-1] if self._copied_list_file.exists() else []
        self._copied = {root + os.fsdecode(name) for name in names}
        """Every path copied so far. If such a path is missing from the disk, the peer has removed it."""

    def covers(self, path: str) -> bool:
        """Tell whether changes of a path go to the disk."""
        return bool(self.root) and f"{path}/".startswith(f"{self.root}/") and not f"{path}/".startswith(self._excluded)

    def on_disk(self, path: str) -> str:
        """Return the real path that the peer's own version of a file has, or would have."""
        return self.changes + path[len(self.root) :]

    def is_merged(self, path: str) -> bool:
        """Tell whether a path is a directory both on the real machine and on the disk."""
        return (
            self.covers(path) and stat.S_ISDIR(_mode_or_zero(self.on_disk(path))) and stat.S_ISDIR(_mode_or_zero(path))
        )

    def is_changed(self, path: str) -> bool:
        """Tell whether a covered path must be looked up on the disk."""
        current = self.root
        for name in path[len(self.root) :].split("/")[1:]:
            current += f"/{name}"
            if current not in self._copied and not _mode_or_zero(self.on_disk(current)):
                return False
            if not self.is_merged(current):
                return True
        return False

    def entries(self, directory: str, opened: str = "") -> dict[str, str]:
        """Return each name that guests see in a directory, with the file behind that name.

        The file is a bare name if it is real, and an absolute path if it is on the disk. `opened`
        is the link in `/proc` through which to read the directory, if a guest has it open.
        """
        real_entries = {
            name: name for name in real_names(opened or directory) if f"{directory}/{name}" not in self._copied
        }
        disk_names = sorted(os.listdir(self.on_disk(directory))) if self.is_merged(directory) else []
        return real_entries | {name: self.on_disk(f"{directory}/{name}") for name in disk_names}

    def copy(self, path: str) -> None:
        """Copy a real path and its parents to the disk, once. A directory is copied without its entries."""
        if path in self._copied:
            return
        if path != self.root:
            parent = posixpath.dirname(path)
            self.copy(parent)
            if not self.is_merged(parent):
                return
        if not (mode := _mode_or_zero(path)):
            return
        if not _mode_or_zero(self.on_disk(path)):  # else the setting `files` has put one there
            self._create_copy(path, mode)
        self._copied.add(path)
        with self._copied_list_file.open("ab") as file:
            file.write(os.fsencode(path[len(self.root) :]) + b"\0")

    def copy_entries(self, path: str, *, is_moved: bool) -> None:
        """Copy the contents of a directory that is about to be moved or removed."""
        if self.is_merged(path):
            self._note_read(f"{path}/")
            names = sorted(self.entries(path))
            if not is_moved:
                names = names[:1]  # One entry is enough to make the removal fail.
            for name in names:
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


def _mode_or_zero(path: str) -> int:
    """Return the mode of a path, or 0 if it does not exist."""
    try:
        return os.lstat(path).st_mode
    except OSError:
        return 0
