"""Save a peer's directory tree for a snapshot, and reset it before each run from that snapshot.

All such runs (*branches*) use the same real directories, one after another. A reset must be fast,
so it rewrites only the files that changed. To detect changes, each saved file gets a random
modification time, its *mark*: a file that still has its mark still has the saved content. The
programs under test never notice, because they see simulated times.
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
"""Times before 2002, which no real write can set. 0 is reserved for files from a disk image."""
_random: Final = random.SystemRandom()
"""Marks are random because snapshots taken in different branches cannot share a counter."""
_restored: Final[WeakKeyDictionary[PeerDisk, dict[int, Content]]] = WeakKeyDictionary()
"""The contents that this branch started from, by mark. A later snapshot in the branch reuses them
for unchanged files.
"""


class SavedPath(NamedTuple):
    """The metadata of one directory entry. Entries with the same key are hard links."""

    key: FileKey
    mode: int
    target: str
    """The target of a symbolic link, and empty for other files."""

    def has_same_type_and_target(self, path: str, mode: int) -> bool:
        """Compare this entry with the file that is now at `path`, whose mode is `mode`."""
        if stat.S_IFMT(self.mode) != stat.S_IFMT(mode):
            return False
        return not stat.S_ISLNK(mode) or os.readlink(path) == self.target


class SavedDisk:
    """The saved files of one peer, including its volatile files.

    The constructor lists the tree. Call `save_contents` once, then `restore` in each branch.

    Raises:
        CannotCopyError: If a directory cannot be listed.
    """

    def __init__(self, disk: PeerDisk) -> None:
        self.disk = disk
        self.entries: dict[str, SavedPath] = {}
        """Keyed by real path. A directory comes before its entries."""
        self.programs: dict[str, None] = {}
        """The files that frozen processes map privately, filled in by `SavedMappings`. Copies of
        the processes inherit these mappings, so the files must never change.
        """
        self._marks: dict[FileKey, int] = {}
        self._contents: dict[int, Content] = {}
        """The content of each regular file, keyed by its mark."""
        for path, status in walk(str(disk.root)):
            if stat.S_ISDIR(status.st_mode) and not os.access(path, os.R_OK | os.X_OK):
                raise CannotCopyError(f"the mode of the directory {self._guest_path(path)} forbids listing it")
            target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""
            self.entries[path] = SavedPath(key_of(status), status.st_mode, target)

    def _guest_path(self, path: str) -> str:
        return path[len(str(self.disk.files)) :]

    def save_contents(self, store: Store) -> None:
        """Save and mark the regular files."""
        reusable_contents = _restored.get(self.disk, {})
        for path, entry in self.entries.items():
            if not stat.S_ISREG(entry.mode) or entry.key in self._marks:
                continue
            mark = os.lstat(path).st_mtime_ns
            content = reusable_contents.get(mark)
            if content is None:
                content = store.add_file(path)
                os.utime(path, ns=(0, _random.choice(_MARKS_NS)))
                mark = os.lstat(path).st_mtime_ns  # the file system may round the time
            self._marks[entry.key] = mark
            self._contents[mark] = content

    def restore(self) -> dict[FileKey, FileKey]:
        """Reset the tree, and return a map from each file's saved key to its current key.

        Raises:
            CannotCopyError: If one of `programs` has changed.
        """
        surviving = self._remove_mismatches()
        self._check_programs_unchanged(surviving)

        current_keys: dict[FileKey, FileKey] = {}
        first_paths: dict[FileKey, str] = {}
        for path, entry in self.entries.items():
            first_path = first_paths.setdefault(entry.key, path)
            status = surviving.get(path)
            if first_path == path:
                current_keys[entry.key] = key_of(self._restore_file(path, entry, status))
            elif status is None or key_of(status) != current_keys[entry.key]:
                if status is not None:
                    os.unlink(path)
                os.link(first_path, path, follow_symlinks=False)

        # Restrict directories last, and children first, or we would lock ourselves out.
        for path, entry in reversed(self.entries.items()):
            if stat.S_ISDIR(entry.mode) and _restricts_owner(entry.mode):
                os.chmod(path, entry.mode)
        _restored[self.disk] = self._contents
        return current_keys

    def _check_programs_unchanged(self, surviving: dict[str, os.stat_result]) -> None:
        for path in self.programs:
            key = self.entries[path].key
            status = surviving.get(path)
            if status is None or key_of(status) != key or status.st_mtime_ns != self._marks[key]:
                raise CannotCopyError(f"the program or library {self._guest_path(path)} was changed during a run")

    def _remove_mismatches(self) -> dict[str, os.stat_result]:
        """Remove the paths that cannot be repaired in place, and return the status of the rest.

        This also makes every directory accessible to its owner.
        """
        self.disk.root.mkdir(exist_ok=True)
        surviving: dict[str, os.stat_result] = {}
        saved_key_by_inode: dict[int, FileKey] = {}
        for path, status in walk(str(self.disk.root)):
            entry = self.entries.get(path)
            mode = status.st_mode
            if entry is None or not entry.has_same_type_and_target(path, mode):
                remove(path)
            elif saved_key_by_inode.setdefault(status.st_ino, entry.key) != entry.key:
                # A branch has hard-linked two paths that were separate files.
                remove(path)
            elif stat.S_ISDIR(mode) and _restricts_owner(mode):
                os.chmod(path, stat.S_IRWXU)
                surviving[path] = os.lstat(path)
            else:
                surviving[path] = status
        return surviving

    def _restore_file(self, path: str, entry: SavedPath, status: os.stat_result | None) -> os.stat_result:
        """Repair a path, or create it if `status` is None. Return a status that identifies its inode."""
        mode = entry.mode
        if stat.S_ISDIR(mode):
            mode |= stat.S_IRWXU
        if status is None:
            if stat.S_ISLNK(mode):
                os.symlink(entry.target, path)
            elif stat.S_ISDIR(mode):
                os.mkdir(path)
            else:
                os.mknod(path, mode)
            status = os.lstat(path)
        mark = self._marks.get(entry.key)
        if mark is not None and status.st_mtime_ns != mark:
            self._contents[mark].write_to(path)
            os.utime(path, ns=(0, mark))
            os.chmod(path, mode)  # a write clears the set-user-ID bit
        elif status.st_mode != mode:
            os.chmod(path, mode)
        return status


def _restricts_owner(mode: int) -> bool:
    return mode & stat.S_IRWXU != stat.S_IRWXU
