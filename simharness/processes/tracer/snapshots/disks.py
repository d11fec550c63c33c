"""Saves the directories of a peer, and resets them for each branch. All snapshots of a run use the same directories.

Guests see virtual times, so the real time of a file is free to mark its content: a file that still has its mark is unchanged.
"""

import os
import random
import stat
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from simharness.processes.tracer.shared.peer_disk import FileKey, PeerDisk, key_of, remove, walk
from simharness.processes.tracer.snapshots.contents import Content, Store
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError

_MARKS_NS: Final = range(10**9, 10**18)
"""Times before the year 2002. No write sets one, and 0 is the mark of an image."""
_random: Final = random.SystemRandom()
"""Snapshots in two branches cannot agree on a counter. No guest sees a mark."""
_restored: Final[WeakKeyDictionary[PeerDisk, dict[int, Content]]] = WeakKeyDictionary()
"""The contents from which this branch has begun, by mark. A snapshot in the branch shares those that are unchanged."""


class SavedPath(NamedTuple):
    """One path. Those with one key are hard links."""

    key: FileKey
    mode: int
    target: str
    """The text of a symbolic link."""


class SavedDisk:
    """The files of one peer, also the volatile ones.

    Raises:
        CannotCopyError: If a directory cannot be listed.
    """

    def __init__(self, disk: PeerDisk) -> None:
        self.disk = disk
        self.entries: dict[str, SavedPath] = {}
        """By real path, parents first."""
        self.programs: dict[str, None] = {}
        """Files that the originals map privately. Each copy inherits these mappings, so the files must stay as they are."""
        self._marks: dict[FileKey, int] = {}
        self._contents: dict[int, Content] = {}
        for path, status in walk(str(disk.root)):
            if stat.S_ISDIR(status.st_mode) and not os.access(path, os.R_OK | os.X_OK):
                raise CannotCopyError(f"the mode of the directory {self._guest_path(path)} forbids listing it")
            target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""
            self.entries[path] = SavedPath(key_of(status), status.st_mode, target)

    def _guest_path(self, path: str) -> str:
        return path[len(str(self.disk.files)) :]

    def save_contents(self, store: Store) -> None:
        """Save and mark the regular files."""
        known = _restored.get(self.disk, {})
        for path, entry in self.entries.items():
            if stat.S_ISREG(entry.mode) and entry.key not in self._marks:
                content = known.get(mark := os.lstat(path).st_mtime_ns)
                if content is None:
                    content = store.add_file(path)
                    os.utime(path, ns=(0, _random.choice(_MARKS_NS)))
                    mark = os.lstat(path).st_mtime_ns  # the file system may round it
                self._marks[entry.key], self._contents[mark] = mark, content

    def restore(self) -> dict[FileKey, FileKey]:
        """Make the directories equal to the saved ones. Return the present key of each saved one.

        Raises:
            CannotCopyError: If one of `programs` has changed.
        """
        present = self._remove_others()
        for path in self.programs:
            key, status = self.entries[path].key, present.get(path)
            if status is None or (key_of(status), status.st_mtime_ns) != (key, self._marks[key]):
                raise CannotCopyError(f"the program or library {self._guest_path(path)} was changed during a run")
        moved: dict[FileKey, FileKey] = {}
        first_names: dict[FileKey, str] = {}
        for path, entry in self.entries.items():
            first, status = first_names.setdefault(entry.key, path), present.get(path)
            if first == path:
                moved[entry.key] = key_of(self._restore_file(path, entry, status))
            elif status is None or key_of(status) != moved[entry.key]:
                if status is not None:
                    os.unlink(path)
                os.link(first, path, follow_symlinks=False)
        for path, entry in reversed(self.entries.items()):
            if stat.S_ISDIR(entry.mode) and ~entry.mode & stat.S_IRWXU:
                os.chmod(path, entry.mode)
        _restored[self.disk] = self._contents
        return moved

    def _remove_others(self) -> dict[str, os.stat_result]:
        """Remove each path that cannot stand for its entry, and return the rest. All directories become writable."""
        self.disk.root.mkdir(exist_ok=True)
        present: dict[str, os.stat_result] = {}
        users: dict[int, FileKey] = {}
        for path, status in walk(str(self.disk.root)):
            entry, mode = self.entries.get(path), status.st_mode
            if (
                entry is None
                or stat.S_IFMT(entry.mode) != stat.S_IFMT(mode)
                or (stat.S_ISLNK(mode) and os.readlink(path) != entry.target)
                or users.setdefault(status.st_ino, entry.key) != entry.key  # a branch has linked two names
            ):
                remove(path)
            elif stat.S_ISDIR(mode) and ~mode & stat.S_IRWXU:
                os.chmod(path, stat.S_IRWXU)
                present[path] = os.lstat(path)
            else:
                present[path] = status
        return present

    def _restore_file(self, path: str, entry: SavedPath, status: os.stat_result | None) -> os.stat_result:
        mode = entry.mode | stat.S_IRWXU if stat.S_ISDIR(entry.mode) else entry.mode
        if status is None:
            if stat.S_ISLNK(mode):
                os.symlink(entry.target, path)
            elif stat.S_ISDIR(mode):
                os.mkdir(path)
            else:
                os.mknod(path, mode)
            status = os.lstat(path)
        mark = self._marks.get(entry.key)
        is_written = mark is not None and status.st_mtime_ns != mark
        if mark is not None and is_written:
            self._contents[mark].write_to(path)
            os.utime(path, ns=(0, mark))
        if is_written or status.st_mode != mode:  # a write clears the set-user-ID bit
            os.chmod(path, mode)
        return status
