"""Keeps the disk after each step of `setup`, for as long as the real files that the step has read stay the same.

A result is a directory with the disk and a record. Its name has the digest of the record, and the record has that of the disk, so
a damaged result is a miss. As in Git's index, a file is hashed again only if its size, inode or time of change is new.

A disk of a database has tens of megabytes, so each new result prunes the cache. It replaces the earlier results of its key.
Another key may belong to another system of the project, so its result goes only when it has not been used for a while.
A fixed count would make a project with more systems than that set them all up in each session. A process holds a shared lock on
each result that it uses, and a locked result is never removed.
"""

import fcntl
import hashlib
import os
import shutil
import stat
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from simharness.processes.executable.command import file_digest, image_of
from simharness.processes.tracer.shared.input_recorder import changed_names, stamp_of
from simharness.processes.tracer.shared.peer_disk import saved_image, walk
from simharness.processes.tracer.shared.protocol import Image, Inputs
from simharness.support.output_directory import ignore_in_git
from simharness.support.run_context.progress import announce

_CACHE: Final = Path(".simharness", "setup")
_PACKAGES: Final = tuple([f"{os.path.realpath(sysconfig.get_path(name))}/" for name in ("purelib", "platlib")])
_INSTALLED: Final = tuple(
    map(os.fsencode, (*_PACKAGES, f"{sys.base_prefix}/lib/", "/usr/lib/", "/usr/share/", "/lib/"))
)
"""A process checks the thousands of files below these once, and again after an installer has changed `_PACKAGES`."""
_KEPT_RESULTS: Final = 8
_KEPT_SECONDS: Final = 24 * 3_600
"""Beyond the most recently used results, only those that were used within this time are kept."""
_MAX_BYTES: Final = 2 << 30
"""Only the results that are in use may exceed this."""

Make = Callable[[Path, str], tuple[Inputs, int]]
"""Runs a step. It gets a new directory for the disk, and the changed path, if any. It returns its inputs and its end time."""


class SetupResult(NamedTuple):
    """The state after a step. `version` changes whenever the step runs again."""

    image: Image
    end_ns: int
    version: str


class _Record(msgspec.Struct, frozen=True):
    version: str
    inputs: Inputs
    contents: dict[bytes, str]
    """The `_content` of each path, unless it has changed during the step."""
    end_ns: int
    disk_stamp: str
    disk_digests: tuple[str, str]


class _InUse(NamedTuple):
    """A result that this process has checked, with the descriptor of its lock, and the times of `_PACKAGES` at that check."""

    result: Path
    record: _Record
    lock: int
    installed_ns: tuple[int, ...] = ()


_checked: Final[dict[Path, _InUse]] = {}
"""The result for each key, below its cache."""


def digest_of(value: object) -> str:
    """Return a short digest of plain data."""
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:24]


def cached_step(key: str, version: str, make: Make) -> SetupResult:
    """Return the result for a key, which stands for the commands so far and their settings. `version` is that of the last disk."""
    stem = (_CACHE / key).absolute()
    used = _checked.get(stem)
    installed_ns = tuple([path.stat().st_mtime_ns for path in map(Path, _PACKAGES) if path.exists()])
    skipped = _INSTALLED if used and used.installed_ns == installed_ns else ()
    if used is None or used.record.version != version or _change(used.record, skipped) or not used.result.is_dir():
        if used is not None:
            os.close(_checked.pop(stem).lock)
        used, _ = _look_up(stem, version)
        if used is None:
            with _locked(stem.parent):
                used, changed = _look_up(stem, version)  # another process may have made it meanwhile
                used = used or _store(stem, version, make, changed)
                _prune(stem.parent)
    _checked[stem] = used._replace(installed_ns=installed_ns)
    # The digest is in an event. So it is that of the content: the inputs have paths, which differ between pytest and `run`.
    return SetupResult(
        saved_image(used.result / "disk", used.record.disk_digests[0]), used.record.end_ns, used.result.name
    )


def _look_up(stem: Path, version: str) -> tuple[_InUse | None, str]:
    """Return a valid result. If there is none, return the path whose change has made one useless, or an empty string."""
    changed = ""
    for result in sorted(stem.parent.glob(f"{stem.name}.*")):
        with suppress(OSError, msgspec.DecodeError):  # it is damaged, or has just been pruned
            data, disk = (result / "record").read_bytes(), result / "disk"
            if result.suffix != f".{digest_of(data)}":
                continue
            record = msgspec.msgpack.decode(data, type=_Record)
            if record.version != version or (changed := _change(record)):
                continue
            if record.disk_stamp == _disk_stamp(disk) or record.disk_digests == _disk_digests(disk):
                lock = _hold(result)
                if result.is_dir():  # else it was pruned before the lock was granted
                    return _InUse(result, record, lock), ""
                os.close(lock)
    return None, changed


def _hold(result: Path) -> int:
    """Lock a result against pruning, and note the time of its use. Return the descriptor of the lock."""
    lock = os.open(result, os.O_RDONLY)
    with suppress(OSError):  # a file system without locks is never pruned
        fcntl.flock(lock, fcntl.LOCK_SH)
        os.utime(lock, ns=(time.time_ns(),) * 2)
    return lock


def _change(record: _Record, skipped: tuple[bytes, ...] = ()) -> str:
    """Return an input that has changed, or an empty string. Paths below `skipped` are not checked."""
    for path, stamp in record.inputs.stamps.items():
        if not path.startswith(skipped) and stamp != stamp_of(path) and record.contents.get(path) != _content(path):
            return os.fsdecode(path)
    for directory, listing in record.inputs.listings.items():
        if not (directory + b"/").startswith(skipped) and (path := next(changed_names(directory, listing), b"")):
            return os.fsdecode(path)
    return ""


def _content(name: bytes) -> str:
    """Return what a guest can learn of a path, apart from its times and the entries of a directory."""
    path, facts = Path(os.fsdecode(name)), list[object]()
    with suppress(OSError):
        facts.append(path.is_symlink() and str(path.readlink()))
        facts.append(mode := path.stat().st_mode)
        facts.append(file_digest(str(path)) if stat.S_ISREG(mode) else os.path.realpath(path))
    return ascii(facts)


def _disk_stamp(disk: Path) -> str:
    return digest_of([(status.st_ino, status.st_size, status.st_ctime_ns) for _, status in walk(str(disk))])


def _disk_digests(disk: Path) -> tuple[str, str]:
    return image_of({"/": str(disk / "files")}).digest, file_digest(str(disk / "attributes"))


def _prune(cache: Path) -> None:
    """Remove the results that are replaced or old, and what killed processes have left. The caller has the lock of the cache."""
    kept: list[str] = []
    free = _MAX_BYTES
    with suppress(OSError):  # the next result tries again
        for used_at, path in sorted([(path.lstat().st_mtime, path) for path in sorted(cache.iterdir())], reverse=True):
            is_current = path.stem not in kept and (path / "record").exists()
            is_recent = len(kept) < _KEPT_RESULTS or time.time() - used_at < _KEPT_SECONDS
            size = sum(status.st_size for _, status in walk(str(path))) if is_current else 0
            if (is_current and is_recent and size <= free) or not _remove_unless_locked(path):
                kept.append(path.stem)
                free -= size


def _remove_unless_locked(result: Path) -> bool:
    lock = os.open(result, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # The rename comes first, so that an interruption leaves no partial disk under the name of a result.
        with tempfile.TemporaryDirectory(dir=result.parent) as trash:
            result.rename(Path(trash, "disk"))
    except OSError:
        return False
    finally:
        os.close(lock)
    return True


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Wait until no other process sets up. Linux releases the lock however its holder ends."""
    directory.mkdir(parents=True, exist_ok=True)
    ignore_in_git(directory)
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            announce("waiting for another process to finish setup")
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        except OSError:  # NFS cannot lock a directory. Both processes then do the work
            pass
        yield
    finally:
        os.close(descriptor)
        announce("")


def _store(stem: Path, version: str, make: Make, changed: str) -> _InUse:
    """Make a result in a temporary directory, and rename it. So a reader never sees a partial one."""
    scratch = Path(tempfile.mkdtemp(dir=stem.parent))
    try:
        (draft := scratch / "result").mkdir()  # unlike `scratch`, other users may read it
        inputs, end_ns = make(disk := draft / "disk", changed)
        contents = {path: _content(path) for path in inputs.stamps}
        contents = {path: content for path, content in contents.items() if stamp_of(path) == inputs.stamps[path]}
        record = _Record(version, inputs, contents, end_ns, _disk_stamp(disk), _disk_digests(disk))
        (draft / "record").write_bytes(data := msgspec.msgpack.encode(record))
        result = draft.rename(stem.with_suffix(f".{digest_of(data)}"))
        return _InUse(result, record, _hold(result))
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
