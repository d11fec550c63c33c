"""Cache the disk after each `setup` step, for as long as the real files that the step read are unchanged.

A *step* is one command, such as `initdb`. Its *inputs* are the real files and directory listings that
it read. A result is reused only if the step's key, its inputs and the *version* of its starting disk
are all unchanged. Running a step again gives it a new version, which invalidates all later steps.

`set_up.py` calls `cached_step`. A *result* is a directory `.simharness/setup/KEY.DIGEST` that holds
`disk` and `record`; its path without the digest is the *stem*. The digest covers the record, and
the record has the disk's digests, so a damaged result is a cache miss. As in Git's index, a file is
hashed again only if its *stamp* (size, inode and change time) differs.

A database's disk takes tens of megabytes, so each new result prunes the cache and replaces earlier
results with the same key. Other keys expire by age: with a fixed count, a project with many systems
would set them all up again in every session.

Several processes may share the cache. A writer holds an exclusive lock on the cache directory. A
reader holds a shared lock on each result that it uses, which protects the result from pruning.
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

from simharness.processes.executable.command import image_of
from simharness.processes.shared.outside import project_sources
from simharness.processes.tracer.shared.input_recorder import changed_names, stamp_of
from simharness.processes.tracer.shared.peer_disk import saved_image, walk
from simharness.processes.tracer.shared.protocol import Image, Inputs
from simharness.support.file_digests import file_digest
from simharness.support.output_directory import ignore_in_git
from simharness.support.run_context.machine_inputs import RealFile, note_inputs
from simharness.support.run_context.progress import LongStep, announce

_CACHE: Final = Path(".simharness", "setup")
_PACKAGES: Final = tuple([f"{os.path.realpath(sysconfig.get_path(name))}/" for name in ("purelib", "platlib")])
_INSTALLED: Final = tuple(
    map(os.fsencode, (*_PACKAGES, f"{sys.base_prefix}/lib/", "/usr/lib/", "/usr/share/", "/lib/"))
)
"""Directories with thousands of inputs. A process checks them once, and again only after `_PACKAGES` has changed."""
_LOCK_POLL_S: Final = 0.05
_KEPT_RESULTS: Final = 8
_KEPT_SECONDS: Final = 24 * 3_600
"""Beyond the most recently used results, only those that were used within this time are kept."""
_MAX_BYTES: Final = 2 << 30
"""The size limit of the cache. Results in use are kept even beyond it."""

Make = Callable[[Path, str], tuple[Inputs, int]]
"""Runs a step, given where to save the disk and which input has changed (or ""). Returns its inputs and end time."""


class SetupResult(NamedTuple):
    """The state after a step. `version` changes whenever the step runs again."""

    image: Image
    end_ns: int
    version: str


class _DiskDigests(NamedTuple):
    files: str
    attributes: str


class _Record(msgspec.Struct, frozen=True):
    """The contents of a result's `record` file, from which we decide whether the result is still valid."""

    version: str
    """The version of the disk from which the step started."""
    inputs: Inputs
    contents: dict[bytes, str]
    """The `_fingerprint` of each input, except for those that changed during the step."""
    end_ns: int
    disk_stamp: str
    """A cheap digest of the saved disk's metadata. Only if it differs are `disk_digests` compared."""
    disk_digests: _DiskDigests


class _HeldResult(NamedTuple):
    """A result that this process has validated and locked."""

    result: Path
    record: _Record
    lock: int
    """The file descriptor that holds the shared lock."""
    installed_ns: tuple[int, ...] = ()
    """The modification times of `_PACKAGES` at the last validation."""


class _Miss(NamedTuple):
    changed_input: str
    """The path that invalidated a result, for the progress message. Empty if there is none."""


_held_results: Final[dict[Path, _HeldResult]] = {}
"""The results that this process holds, by stem."""


def digest_of(value: object) -> str:
    """Return a short digest of plain data."""
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:24]


def private_cache() -> Path | None:
    """Return the user's own cache, or None if it cannot be created. CI jobs upload `.simharness`, so it holds no secrets."""
    directory = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "simharness", "setup")  # noqa: PTH111  # it never raises
    try:
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(0o700)
    except OSError:
        return None
    return directory


def cached_step(key: str, version: str, make: Make, cache: Path | None = None) -> SetupResult:
    """Return the result of a step, from the cache if possible.

    Args:
        key: Identifies this command, the commands before it, and their settings.
        version: The version of the disk from which the step starts.
        make: Runs the step after a cache miss.
        cache: The directory of the results, if it is not the project's.
    """
    stem = ((cache or _CACHE) / key).absolute()
    installed_ns = tuple([path.stat().st_mtime_ns for path in map(Path, _PACKAGES) if path.exists()])
    held = _held_results.get(stem)
    if held is not None and not _is_still_valid(held, version, installed_ns):
        os.close(_held_results.pop(stem).lock)
        held = None
    if held is None:
        held = _find_or_make(stem, version, make)
    _held_results[stem] = held._replace(installed_ns=installed_ns)
    note_inputs(_project_inputs(held.record))

    # The image's digest appears in an event, so it must depend only on the contents. The record's
    # digest covers input paths, which differ between pytest and `run`.
    image = saved_image(held.result / "disk", held.record.disk_digests.files)
    return SetupResult(image, held.record.end_ns, version=held.result.name)


def _project_inputs(record: _Record) -> Iterator[RealFile]:
    """Yield the project files that a step has read, such as the initial rows of a database."""
    yield from map(RealFile, project_sources(map(os.fsdecode, record.contents), ()))


def _is_still_valid(held: _HeldResult, version: str, installed_ns: tuple[int, ...]) -> bool:
    skipped = _INSTALLED if held.installed_ns == installed_ns else ()
    return held.record.version == version and not _find_changed_input(held.record, skipped) and held.result.is_dir()


def _find_or_make(stem: Path, version: str, make: Make) -> _HeldResult:
    cached = _look_up(stem, version)
    if isinstance(cached, _HeldResult):
        return cached
    with _lock_cache(stem.parent):
        cached = _look_up(stem, version)  # another process may have made it meanwhile
        held = _store(stem, version, make, cached.changed_input) if isinstance(cached, _Miss) else cached
        _prune(stem.parent)
    return held


def _look_up(stem: Path, version: str) -> _HeldResult | _Miss:
    """Find and lock a valid result."""
    changed = ""
    for result in sorted(stem.parent.glob(f"{stem.name}.*")):
        with suppress(OSError, msgspec.DecodeError):  # it is damaged, or has just been pruned
            data = (result / "record").read_bytes()
            disk = result / "disk"
            if result.suffix != f".{digest_of(data)}":
                continue
            record = msgspec.msgpack.decode(data, type=_Record)
            if record.version != version:
                continue
            changed = _find_changed_input(record)
            if changed:
                continue
            if record.disk_stamp == _disk_stamp(disk) or record.disk_digests == _disk_digests(disk):
                lock = _lock_result(result)
                if result.is_dir():  # else it was pruned before the lock was granted
                    return _HeldResult(result, record, lock)
                os.close(lock)
    return _Miss(changed)


def _lock_result(result: Path) -> int:
    """Lock a result against pruning, and note the time of its use. Return the descriptor of the lock."""
    lock = os.open(result, os.O_RDONLY)
    with suppress(OSError):  # a file system without locks is never pruned
        fcntl.flock(lock, fcntl.LOCK_SH)
        now_ns = time.time_ns()
        os.utime(lock, ns=(now_ns, now_ns))
    return lock


def _find_changed_input(record: _Record, skipped: tuple[bytes, ...] = ()) -> str:
    """Return an input that has changed, or an empty string. Paths below `skipped` are not checked."""
    for path, stamp in record.inputs.stamps.items():
        if not path.startswith(skipped) and stamp != stamp_of(path) and record.contents.get(path) != _fingerprint(path):
            return os.fsdecode(path)
    for directory, listing in record.inputs.listings.items():
        if not (directory + b"/").startswith(skipped) and (path := next(changed_names(directory, listing), b"")):
            return os.fsdecode(path)
    return ""


def _fingerprint(name: bytes) -> str:
    """Summarise what a command can observe about a path, apart from timestamps and directory entries."""
    path = Path(os.fsdecode(name))
    facts: list[object] = []
    with suppress(OSError):  # a missing or unreadable file gives a shorter list
        facts.append(str(path.readlink()) if path.is_symlink() else False)
        mode = path.stat().st_mode
        facts.append(mode)
        facts.append(file_digest(str(path)) if stat.S_ISREG(mode) else os.path.realpath(path))
    return ascii(facts)


def _disk_stamp(disk: Path) -> str:
    return digest_of([(status.st_ino, status.st_size, status.st_ctime_ns) for _, status in walk(str(disk))])


def _disk_digests(disk: Path) -> _DiskDigests:
    return _DiskDigests(image_of({"/": str(disk / "files")}).digest, file_digest(str(disk / "attributes")))


def _prune(cache: Path) -> None:
    """Remove superseded and old results, and leftovers of killed processes. The caller must hold the cache's lock."""
    kept_keys: list[str] = []
    free_bytes = _MAX_BYTES
    with suppress(OSError):  # the next new result prunes again
        newest_first = sorted([(path.lstat().st_mtime, path) for path in sorted(cache.iterdir())], reverse=True)
        for used_at, path in newest_first:
            is_current = path.stem not in kept_keys and (path / "record").exists()
            is_recent = len(kept_keys) < _KEPT_RESULTS or time.time() - used_at < _KEPT_SECONDS
            size = sum(status.st_size for _, status in walk(str(path))) if is_current else 0
            should_keep = is_current and is_recent and size <= free_bytes
            if not should_keep and _remove_unless_locked(path):
                continue
            kept_keys.append(path.stem)
            free_bytes -= size


def _remove_unless_locked(result: Path) -> bool:
    """Try to remove a result, and return whether that succeeded."""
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
def _lock_cache(directory: Path) -> Iterator[None]:
    """Hold the cache's exclusive lock. Linux releases it even if this process is killed."""
    directory.mkdir(parents=True, exist_ok=True)
    ignore_in_git(directory)
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        with suppress(OSError):  # NFS cannot lock a directory. Both processes then do the work
            _wait_for_lock(descriptor)
        yield
    finally:
        os.close(descriptor)
        announce("")


def _wait_for_lock(descriptor: int) -> None:
    """Poll for an exclusive lock, because a blocking call could not show progress."""
    progress = None
    while True:
        with suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        progress = progress or LongStep("waiting for another process to finish setup")
        progress.still_running()
        time.sleep(_LOCK_POLL_S)


def _store(stem: Path, version: str, make: Make, changed: str) -> _HeldResult:
    """Build a result in a temporary directory and then rename it, so that readers never see a partial result."""
    scratch = Path(tempfile.mkdtemp(dir=stem.parent))
    try:
        draft = scratch / "result"
        draft.mkdir()  # unlike `scratch`, other users may read it
        disk = draft / "disk"
        inputs, end_ns = make(disk, changed)
        contents = {path: _fingerprint(path) for path in inputs.stamps}
        # Check the stamps after hashing, so that we never store contents that the step did not see.
        contents = {path: content for path, content in contents.items() if stamp_of(path) == inputs.stamps[path]}
        record = _Record(version, inputs, contents, end_ns, _disk_stamp(disk), _disk_digests(disk))
        data = msgspec.msgpack.encode(record)
        (draft / "record").write_bytes(data)
        result = draft.rename(stem.with_suffix(f".{digest_of(data)}"))
        return _HeldResult(result, record, _lock_result(result))
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
