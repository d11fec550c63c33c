"""The real directories that store a peer's files.

A disk is filled from an `Image`, which lists the host files to copy. Real inode numbers and
modification times differ between runs, so the peer's processes (guests) see the simulated values of
a `FileRecord` instead. The real mtime serves only to detect changes: it is set to 0 on each fresh
copy, and `restore` skips the files that have kept it.
"""

import os
import random
import shutil
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from simharness.processes.disk.corruption import corrupt_file
from simharness.processes.disk.disk_calls import ProgramDisk
from simharness.processes.disk.power_loss import Loss
from simharness.processes.shared.process_protocol import WALL_START_NS
from simharness.processes.tracer.shared.protocol import HOME, DiskPowerCut, Image
from simharness.processes.tracer.shared.sqlite_use import SqliteUse
from simharness.simulator.disk.corruption import Damage
from simharness.simulator.scenario.faults.disks import DiskCorruption

INSTALLED_NS: Final = WALL_START_NS - 7_200 * 1_000_000_000
"""The simulated mtime of the files that are copied from the host. It is earlier than any `setup` step."""
VOLATILE: Final = ("/tmp", "/var/tmp", "/run", "/dev/shm")  # noqa: S108  # paths of the guest
"""Private directories that are empty at each start of a peer."""
_CHUNK_BYTES: Final = 1 << 16
FileKey = tuple[int, int]
"""A real device and inode number."""


class FileRecord:
    """The simulated inode number and mtime of one file."""

    __slots__ = ("modified_ns", "number")

    def __init__(self, number: int, modified_ns: int) -> None:
        self.number = number
        self.modified_ns = modified_ns


class _Attributes(NamedTuple):
    """The metadata of one path in a saved disk."""

    mode: int
    modified_ns: int
    first_name: bytes
    """For a file with several hard links, the name of the first link. Otherwise empty."""


def saved_image(directory: Path, digest: str) -> Image:
    """Return the image that `PeerDisk.save` has written."""
    return Image((("/", str(directory / "files")),), digest, str(directory / "attributes"))


class PeerDisk:
    """The directories of one peer, below `root`.

    `files` is the disk proper, which survives restarts. `volatile` holds `/tmp` and the like. Call
    `restore` before each run, and `clear_volatile` before each start of the peer.

    A disk is reused for later peers with the same image, because restoring the changed files is
    many times faster than making a new copy.
    """

    def __init__(self, root: Path, image: Image) -> None:
        self.root = root
        self.image = image
        # `FileSystem.guest_path` relies on these two paths having the same length.
        self.files = root / "d"
        self.volatile = root / "v"
        self.scratch = root / "s"
        for directory in (root, self.files, self.scratch):
            directory.mkdir()
        self.calls = ProgramDisk(self.files, self.scratch, HOME)
        """Logs the changes that are not synced yet, so that `lose_power` can undo them."""
        self.has_fifos = False
        self.has_links = False
        """Whether named pipes or symbolic links may exist. Code that creates either must set its flag,
        because the system call handlers take shortcuts while the flags are false.
        """
        self.sqlite_copies: list[dict[str, dict[str, bytes]]] = []
        """What `sqlite_files.read` has copied in this run."""
        self.sqlite_use = SqliteUse()
        self.volume_paths: dict[str, str] = {}
        """The guest path of each of the peer's volumes, by real path. `sqlite_files.read` needs it while the peer is down too."""
        self._records: dict[FileKey, FileRecord] = {}
        self._last_inode_number = 1
        self._sources: dict[str, str] = {}
        """The host file to copy to each path, parents first. An empty string means a plain directory."""
        self._clean_fingerprints: dict[str, tuple[int, ...]] = {}
        """The fingerprint of each path when it last matched the image."""
        for target, source in sorted(image.copies, key=lambda copy: copy[0]):  # the longer path wins
            self._add_source(f"{self.files}{target.rstrip('/')}", source and os.path.realpath(source))
        self._attributes: dict[str, _Attributes] = {}
        if image.attributes:
            saved = msgspec.msgpack.decode(Path(image.attributes).read_bytes(), type=dict[bytes, _Attributes])
            self._attributes = {f"{self.files}{os.fsdecode(name)}": entry for name, entry in saved.items()}
        self._image_file_types = {stat.S_IFMT(_mode_of(source)) for source in self._sources.values()}

    def _add_source(self, path: str, source: str) -> None:
        """Add a file or a tree.

        Each parent of a path is a directory, so that no copy is written through a link.
        """
        sources = {str(parent): "" for parent in Path(path).parents[::-1] if parent.is_relative_to(self.files)}
        sources[path] = source
        if source and Path(source).is_dir():
            sources |= {path + below.removeprefix(source): below for below, _ in walk(source)}
        for name, new_source in sources.items():
            # A file that replaces a directory also hides the directory's contents.
            if name in self._sources and not stat.S_ISDIR(_mode_of(new_source)):
                self._sources = {
                    other: old_source for other, old_source in self._sources.items() if not other.startswith(f"{name}/")
                }
            self._sources[name] = new_source

    def _discard_changes(self) -> dict[str, os.stat_result]:
        """Repair or remove each path that differs from the image. Return the paths that remain."""
        clean_files = {str(self.files): self.files.lstat()}
        for path, status in walk(str(self.files)):
            attributes = self._attributes.get(path)
            if attributes and attributes.first_name:  # All hard links to a file are recreated together.
                remove(path)
            elif self._clean_fingerprints.get(path) == _fingerprint(status):
                clean_files[path] = status
            elif _repair(self._sources.get(path, ""), path, status):
                clean_files[path] = self._mark_clean(path)
            else:
                remove(path)
        return clean_files

    def restore(self) -> None:
        """Make the disk equal to its image."""
        clean_files = self._discard_changes()
        self._records = {}
        self._last_inode_number = 1
        for path, source in self._sources.items():
            attributes = self._attributes.get(path)
            if path not in clean_files:
                self._recreate(path, source)
                clean_files[path] = self._mark_clean(path)
            if attributes:
                self._new_record(clean_files[path], attributes.modified_ns)
        self.has_fifos = stat.S_IFIFO in self._image_file_types
        self.has_links = stat.S_IFLNK in self._image_file_types
        self.calls.log.restart()
        self.calls.temporary_paths.clear()
        self.sqlite_copies.clear()
        self.sqlite_use = SqliteUse()

    def _recreate(self, path: str, source: str) -> None:
        """Copy a missing path from the image. Of several hard links, only the first is a copy."""
        attributes = self._attributes.get(path)
        first_link = path
        if attributes and attributes.first_name:
            first_link = f"{self.files}{os.fsdecode(attributes.first_name)}"
        if first_link == path:
            _copy(source, path)
        else:
            os.link(first_link, path, follow_symlinks=False)

    def _mark_clean(self, path: str) -> os.stat_result:
        """Reset the mode and real mtime of a path that matches the image, and store its fingerprint."""
        mode = _mode_of(self._sources[path])
        attributes = self._attributes.get(path)
        if not stat.S_ISLNK(mode):
            permissions = stat.S_IMODE(attributes.mode) if attributes else mode & 0o777 | 0o600
            Path(path).chmod(permissions | (0o700 if stat.S_ISDIR(mode) else 0))
            os.utime(path, ns=(0, 0))
        status = os.lstat(path)
        self._clean_fingerprints[path] = _fingerprint(status)
        return status

    def save(self, directory: Path) -> None:
        """Write the disk to a new directory, for `saved_image`.

        Sockets are left out, because nothing listens on them.
        """
        (directory / "files").mkdir(parents=True)
        attributes: dict[bytes, _Attributes] = {}
        first_names: dict[int, bytes] = {}
        for path, status in walk(str(self.files)):
            name = path.removeprefix(str(self.files))
            mode = status.st_mode
            if stat.S_ISSOCK(mode):
                continue
            if not stat.S_ISLNK(mode):
                Path(path).chmod(mode | (0o700 if stat.S_ISDIR(mode) else 0o400))
            _copy(path, f"{directory}/files{name}")
            is_linked = status.st_nlink > 1 and not stat.S_ISDIR(mode)
            first_name = first_names.setdefault(status.st_ino, os.fsencode(name)) if is_linked else b""
            if first_name in attributes:
                mode = attributes[first_name].mode  # The `chmod` of the first link has changed this link too.
            attributes[os.fsencode(name)] = _Attributes(mode, self.record(status).modified_ns, first_name)
        (directory / "attributes").write_bytes(msgspec.msgpack.encode(attributes))

    def clear_volatile(self) -> None:
        """Replace the volatile directories with empty directories."""
        if self.volatile.exists():
            remove(str(self.volatile))
        for path in VOLATILE:
            Path(f"{self.volatile}{path}").mkdir(parents=True)
            self.note_created(f"{self.volatile}{path}", INSTALLED_NS)

    def lose_power(self, cut: DiskPowerCut) -> list[Loss]:
        """Undo unsynced changes, and return what was lost."""
        # Carry the records over by path: real inode numbers change, and Linux reuses them
        # unpredictably.
        by_path = {path: self._records.get(key_of(status)) for path, status in walk(str(self.files))}
        rng = random.Random(cut.seed)  # noqa: S311  # it is seeded
        losses = self.calls.log.lose_power(cut.kept_ppm, rng.randrange, keeps_names=cut.keeps_names)
        self._records = {
            key_of(status): record for path, status in walk(str(self.files)) if (record := by_path.get(path))
        }
        # Undoing a change preserves the real mtime, so `restore` could mistake these files for clean.
        for loss in losses:
            with suppress(OSError):
                os.utime(self.files / loss.path, follow_symlinks=False)
        return losses

    def corrupt(self, fault: DiskCorruption) -> Damage | None:
        """Damage a file that the peer or its `setup` has written. Mere copies of host files, such as code, are spared."""
        return corrupt_file(self.files, fault, lambda path: self.modified_ns(str(path)) != INSTALLED_NS)

    def renumber(self, moved: dict[FileKey, FileKey]) -> None:
        """Transfer the records to copies of the files.

        `moved` maps each surviving file's key to its new key.
        """
        old = self._records
        stale_keys = {*moved, *moved.values()}
        self._records = {key: record for key, record in old.items() if key not in stale_keys}
        self._records |= {new: old[key] for key, new in moved.items() if key in old}
        device = self.root.stat().st_dev
        new_inodes = {inode: new_inode for (old_device, inode), (_, new_inode) in moved.items() if old_device == device}
        self.calls.log.renumber(new_inodes)

    def modified_ns(self, path: str) -> int:
        """Return a file's simulated mtime. Unlike `record`, this does not allocate an inode number."""
        record = self._records.get(key_of(os.lstat(path)))
        return INSTALLED_NS if record is None else record.modified_ns

    def record(self, status: os.stat_result) -> FileRecord:
        """Return a file's record. If it has none yet, create a record with the mtime of the image."""
        return self._records.get(key_of(status)) or self._new_record(status, INSTALLED_NS)

    def note_created(self, path: str, now_ns: int) -> None:
        """Give a new file a fresh record, even if it reuses the real inode of a deleted file."""
        self._new_record(os.stat(path, follow_symlinks=path.startswith("/proc/")), now_ns)  # noqa: PTH116  # faster

    def _new_record(self, status: os.stat_result, now_ns: int) -> FileRecord:
        self._last_inode_number += 1
        record = self._records[key_of(status)] = FileRecord(self._last_inode_number, now_ns)
        return record


def key_of(status: os.stat_result) -> FileKey:
    """Return what identifies a real file."""
    return status.st_dev, status.st_ino


def _fingerprint(status: os.stat_result) -> tuple[int, ...]:
    """Return values that differ after any change to a file. Guests cannot set the real mtime."""
    if stat.S_ISDIR(status.st_mode):
        return (status.st_mode,)
    return status.st_mode, status.st_ino, status.st_nlink, status.st_size, status.st_mtime_ns


def walk(directory: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield all paths below a directory with their status, sorted, parents first.

    The caller may remove a path meanwhile.
    """
    for name in sorted(os.listdir(directory)):  # noqa: PTH208  # several times faster, and this runs for each example
        path = f"{directory}/{name}"
        status = os.lstat(path)
        yield path, status
        if stat.S_ISDIR(status.st_mode) and os.access(path, os.R_OK | os.X_OK):
            yield from walk(path)


def remove(path: str) -> None:
    """Remove a file or a tree, whatever its modes are."""
    target = Path(path)
    if target.is_symlink() or not target.is_dir():
        target.unlink()
        return
    target.chmod(0o700)
    for entry in sorted(target.iterdir()):
        remove(str(entry))
    target.rmdir()


def _mode_of(source: str) -> int:
    return os.lstat(source).st_mode if source else stat.S_IFDIR | 0o755


def _copy(source: str, path: str) -> None:
    mode = _mode_of(source)
    if stat.S_ISLNK(mode):
        os.symlink(os.readlink(source), path)  # noqa: PTH115, PTH211  # the text stays as it is
    elif stat.S_ISDIR(mode):
        Path(path).mkdir()
    elif stat.S_ISFIFO(mode):
        os.mkfifo(path)
    else:
        shutil.copyfile(source, path)


def _repair(source: str, path: str, status: os.stat_result) -> bool:
    """Try to restore a file in place by rewriting the chunks that differ, and return whether it worked.

    This pays off because a run changes little of a large file, such as a journal.
    """
    original = os.lstat(source) if source else None
    if not (original and stat.S_ISREG(original.st_mode) and stat.S_ISREG(status.st_mode)):
        return False
    if status.st_nlink > 1 or status.st_size != original.st_size:
        return False
    Path(path).chmod(0o600)
    with Path(source).open("rb", buffering=0) as source_file, Path(path).open("r+b", buffering=0) as disk_file:
        for offset in range(0, status.st_size, _CHUNK_BYTES):
            if (chunk := source_file.read(_CHUNK_BYTES)) != disk_file.read(_CHUNK_BYTES):
                os.pwrite(disk_file.fileno(), chunk, offset)
    return True
