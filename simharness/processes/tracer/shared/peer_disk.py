"""The real directories of a peer, and the inode numbers and times that its guests see."""

import os
import random
import shutil
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from simharness.processes.disk.disk_calls import ProgramDisk
from simharness.processes.disk.power_loss import Loss
from simharness.processes.shared.process_protocol import WALL_START_NS
from simharness.processes.tracer.shared.protocol import HOME, Image

INSTALLED_NS: Final = WALL_START_NS - 7_200 * 1_000_000_000
"""The time of the files of an image. It is before `setup`."""
VOLATILE: Final = ("/tmp", "/var/tmp", "/run", "/dev/shm")  # noqa: S108  # paths of the guest
"""Private directories that are empty at each start of a peer."""
_CHUNK_BYTES: Final = 1 << 16
FileKey = tuple[int, int]
"""A real device and inode number."""


class FileRecord:
    """What a guest sees of one file in place of real values."""

    __slots__ = ("modified_ns", "number")

    def __init__(self, number: int, modified_ns: int) -> None:
        self.number, self.modified_ns = number, modified_ns


class _Attributes(NamedTuple):
    """What `setup` has left of one path, apart from its content."""

    mode: int
    modified_ns: int
    first_name: bytes
    """For a file with several hard links, the first of them. Else it is empty."""


def saved_image(directory: Path, digest: str) -> Image:
    """Return the image that `PeerDisk.save` has written."""
    return Image((("/", str(directory / "files")),), digest, str(directory / "attributes"))


class PeerDisk:
    """The directories of one peer, below `root`. The disk outlives the peer's processes, and the volatile ones do not.

    After a run it serves another peer with the same image. Restoring the changed files is many times faster than a new copy.
    """

    def __init__(self, root: Path, image: Image) -> None:
        self.root, self.image = root, image
        self.files, self.volatile, self._scratch = root / "d", root / "v", root / "s"
        for directory in (root, self.files, self._scratch):
            directory.mkdir()
        self.calls = ProgramDisk(self.files, self._scratch, HOME)
        self.has_fifos = self.has_links = False
        self.sqlite_copies: list[dict[str, dict[str, bytes]]] = []
        """What `sqlite_files.read` has copied in this run."""
        self._records: dict[FileKey, FileRecord] = {}
        self._numbers = 1
        self._sources: dict[str, str] = {}
        """The source of each path of the image, parents first. It is empty for a directory without one."""
        self._copied: dict[str, tuple[int, ...]] = {}
        for target, source in sorted(image.copies, key=lambda copy: copy[0]):  # the longer path wins
            self._add_source(f"{self.files}{target.rstrip('/')}", source and os.path.realpath(source))
        self._attributes: dict[str, _Attributes] = {}
        if image.attributes:
            saved = msgspec.msgpack.decode(Path(image.attributes).read_bytes(), type=dict[bytes, _Attributes])
            self._attributes = {f"{self.files}{os.fsdecode(name)}": entry for name, entry in saved.items()}
        self._kinds = {stat.S_IFMT(_mode_of(source)) for source in self._sources.values()}

    def _add_source(self, path: str, source: str) -> None:
        """Add a file or a tree. Each parent of a path is a directory, so that no copy is written through a link."""
        sources = {str(parent): "" for parent in Path(path).parents[::-1] if parent.is_relative_to(self.files)}
        sources[path] = source
        if source and Path(source).is_dir():
            sources |= {path + below.removeprefix(source): below for below, _ in walk(source)}
        for name, new in sources.items():
            if name in self._sources and not stat.S_ISDIR(_mode_of(new)):
                self._sources = {other: old for other, old in self._sources.items() if not other.startswith(f"{name}/")}
            self._sources[name] = new

    def restore(self) -> None:
        """Make the disk equal to its image."""
        kept = {str(self.files): self.files.lstat()}
        for path, status in walk(str(self.files)):
            if (entry := self._attributes.get(path)) and entry.first_name:  # hard links are made anew, all together
                remove(path)
            elif self._copied.get(path) == _fingerprint(status):
                kept[path] = status
            elif _repair(self._sources.get(path, ""), path, status):
                kept[path] = self._mark_as_copy(path)
            else:
                remove(path)
        self._records, self._numbers = {}, 1
        for path, source in self._sources.items():
            entry = self._attributes.get(path)
            if path not in kept:
                if entry and entry.first_name and (first := f"{self.files}{os.fsdecode(entry.first_name)}") != path:
                    os.link(first, path, follow_symlinks=False)
                else:
                    _copy(source, path)
                kept[path] = self._mark_as_copy(path)
            if entry:
                self._new_record(kept[path], entry.modified_ns)
        self.has_fifos, self.has_links = stat.S_IFIFO in self._kinds, stat.S_IFLNK in self._kinds
        self.calls.log.restart()
        self.calls.temporary_paths.clear()
        self.sqlite_copies.clear()

    def _mark_as_copy(self, path: str) -> os.stat_result:
        mode, entry = _mode_of(self._sources[path]), self._attributes.get(path)
        if not stat.S_ISLNK(mode):
            rights = stat.S_IMODE(entry.mode) if entry else mode & 0o777 | 0o600
            Path(path).chmod(rights | (0o700 if stat.S_ISDIR(mode) else 0))
            os.utime(path, ns=(0, 0))
        status = os.lstat(path)
        self._copied[path] = _fingerprint(status)
        return status

    def save(self, directory: Path) -> None:
        """Write the disk to a new directory, for `saved_image`. Sockets are left out, because nothing listens on them."""
        (directory / "files").mkdir(parents=True)
        attributes: dict[bytes, _Attributes] = {}
        first_names: dict[int, bytes] = {}
        for path, status in walk(str(self.files)):
            name, mode = path.removeprefix(str(self.files)), status.st_mode
            if stat.S_ISSOCK(mode):
                continue
            if not stat.S_ISLNK(mode):
                Path(path).chmod(mode | (0o700 if stat.S_ISDIR(mode) else 0o400))
            _copy(path, f"{directory}/files{name}")
            is_linked = status.st_nlink > 1 and not stat.S_ISDIR(mode)
            first = first_names.setdefault(status.st_ino, os.fsencode(name)) if is_linked else b""
            mode = attributes[first].mode if first in attributes else mode
            attributes[os.fsencode(name)] = _Attributes(mode, self.record(status).modified_ns, first)
        (directory / "attributes").write_bytes(msgspec.msgpack.encode(attributes))

    def clear_volatile(self) -> None:
        """Create the volatile directories anew."""
        if self.volatile.exists():
            remove(str(self.volatile))
        for path in VOLATILE:
            Path(f"{self.volatile}{path}").mkdir(parents=True)
            self.note_created(f"{self.volatile}{path}", INSTALLED_NS)

    def lose_power(self, kept_ppm: int, seed: int) -> list[Loss]:
        """Undo unsynced changes, and return what was lost."""
        # The real inode numbers change, and Linux reuses them in no fixed order.
        by_path = {path: self._records.get(key_of(status)) for path, status in walk(str(self.files))}
        losses = self.calls.log.lose_power(kept_ppm, random.Random(seed).randrange)  # noqa: S311  # it is seeded
        self._records = {
            key_of(status): record for path, status in walk(str(self.files)) if (record := by_path.get(path))
        }
        for loss in losses:  # the log has kept their real times, which would mark them as unchanged
            with suppress(OSError):
                os.utime(self.files / loss.path, follow_symlinks=False)
        return losses

    def renumber(self, moved: dict[FileKey, FileKey]) -> None:
        """Let other real files stand for the present ones. `moved` has the new key of each file that still exists."""
        old, taken = self._records, {*moved, *moved.values()}
        self._records = {key: record for key, record in old.items() if key not in taken}
        self._records |= {new: old[key] for key, new in moved.items() if key in old}
        device = self.root.stat().st_dev
        self.calls.log.renumber({key[1]: new[1] for key, new in moved.items() if key[0] == device})

    def modified_ns(self, path: str) -> int:
        """Return the time of a file. Unlike `record`, this gives it no number."""
        record = self._records.get(key_of(os.lstat(path)))
        return INSTALLED_NS if record is None else record.modified_ns

    def record(self, status: os.stat_result) -> FileRecord:
        """Return the record of a file. One that no guest has created is as old as the image."""
        return self._records.get(key_of(status)) or self._new_record(status, INSTALLED_NS)

    def note_created(self, path: str, now_ns: int) -> None:
        """Give a new file its record. It may have the real inode number of a deleted one."""
        self._new_record(os.stat(path, follow_symlinks=path.startswith("/proc/")), now_ns)  # noqa: PTH116  # faster

    def _new_record(self, status: os.stat_result, now_ns: int) -> FileRecord:
        self._numbers += 1
        record = self._records[key_of(status)] = FileRecord(self._numbers, now_ns)
        return record


def key_of(status: os.stat_result) -> FileKey:
    """Return what identifies a real file."""
    return status.st_dev, status.st_ino


def _fingerprint(status: os.stat_result) -> tuple[int, ...]:
    """Return values that each change of a file changes. Guests cannot set real times."""
    if stat.S_ISDIR(status.st_mode):
        return (status.st_mode,)
    return status.st_mode, status.st_ino, status.st_nlink, status.st_size, status.st_mtime_ns


def walk(directory: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield all paths below a directory with their status, sorted, parents first. The caller may remove a path meanwhile."""
    for name in sorted(os.listdir(directory)):  # noqa: PTH208  # several times faster, and this runs for each example
        status = os.lstat(path := f"{directory}/{name}")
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
    """Make a changed file equal to its source, if they have one size. A run changes little of a large file, such as a journal."""
    original = os.lstat(source) if source else None
    if not (original and stat.S_ISREG(original.st_mode) and stat.S_ISREG(status.st_mode)):
        return False
    if status.st_nlink > 1 or status.st_size != original.st_size:
        return False
    Path(path).chmod(0o600)
    with Path(source).open("rb", buffering=0) as old, Path(path).open("r+b", buffering=0) as new:
        for offset in range(0, status.st_size, _CHUNK_BYTES):
            if (chunk := old.read(_CHUNK_BYTES)) != new.read(_CHUNK_BYTES):
                os.pwrite(new.fileno(), chunk, offset)
    return True
