"""Keeps the disks that `setup` has made, each for as long as the real files that it has read stay the same.

A disk of a database has tens of megabytes, so each new result prunes the cache. It replaces the earlier results of its key.
Another key may belong to another system of the project, so its result goes only when it has not been used for a while.
A fixed limit would make a project with more systems than that set them all up in each session. A process holds a shared lock on
each result that it uses, and a locked result is never removed.
"""

import fcntl
import hashlib
import os
import re
import shutil
import stat
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from simharness.model.output_directory import ignore_in_git
from simharness.model.progress import announce
from simharness.processes.traced.command import digest_of_version, image_of
from simharness.processes.traced.peer_disk import saved_image
from simharness.processes.traced.protocol import Image

_CACHE: Final = Path(".simharness", "setup")
_PACKAGES: Final = tuple(
    [f"{os.path.realpath(sysconfig.get_path(name))}/" for name in ("purelib", "platlib", "scripts")]
)
"""The directories in which an installer adds names."""
_INSTALLED: Final = (*_PACKAGES[:2], f"{sys.base_prefix}/lib/", "/usr/lib/", "/usr/share/", "/lib/")
"""Files below these are checked once in a process. They are thousands, and no edit changes them."""
_GROUP: Final = re.compile(r"^\[(?!console_scripts|gui_scripts)(.+)\]", re.MULTILINE)
"""A group of plugins in `entry_points.txt`."""
_KEPT_RESULTS: Final = 4
_KEPT_SECONDS: Final = 24 * 3_600
"""Beyond the most recently used results, only those that were used within this time are kept."""

Contents = dict[str, str | bool | list[str]]
"""What a guest can learn of each path: the digest of a file, the names of a listed directory, or whether it exists."""


class _InUse(NamedTuple):
    """A result that this process has checked, with the contents of the paths that may be edited, and the descriptor of its lock."""

    result: Path
    version: str
    editable: Contents
    lock: int


_checked: Final[dict[Path, _InUse]] = {}
"""The result of each index."""


def digest_of(value: object) -> str:
    """Return a short digest of plain data."""
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:24]


def cached_image(key: str, make: Callable[[Path, str], Iterable[str]], version: str = "") -> Image:
    """Return the image for a key, which stands for the commands and their settings. `version` stands for their other inputs.

    If there is none, `make` gets a new directory for the disk, and the path whose change makes that necessary, or an empty text.
    It returns the real paths that the commands have looked at.
    """
    index = (_CACHE / f"{key}.json").absolute()
    used = _checked.get(index)
    if used is None or used.version != version or used.editable != _contents(used.editable) or not used.result.is_dir():
        if used is not None:
            os.close(_checked.pop(index).lock)
        used = _use(index, version, _look_up(index)[0])
        while used is None:
            with _locked(index.parent):
                contents, changed = _look_up(index)  # another process may have made it meanwhile
                used = _use(index, version, contents) or _use(index, version, _store(index, version, make, changed))
                _prune(index.parent)
        _checked[index] = used
    return saved_image(used.result, (used.result / "digest").read_text("ascii"))


def _result_for(index: Path, version: str, contents: Contents) -> Path:
    return index.with_suffix(f".{digest_of((version, contents))}")


def _use(index: Path, version: str, contents: Contents) -> _InUse | None:
    """Lock a result against pruning, and note the time of its use. Return None if there is no such result."""
    result = _result_for(index, version, contents)
    try:
        lock = os.open(result, os.O_RDONLY)
    except FileNotFoundError:
        return None
    with suppress(OSError):  # a file system without locks is never pruned
        fcntl.flock(lock, fcntl.LOCK_SH)
        os.utime(lock, ns=(time.time_ns(),) * 2)
    if not result.is_dir():  # it was pruned before the lock was granted
        os.close(lock)
        return None
    editable = {path: value for path, value in contents.items() if not path.startswith(_INSTALLED)}
    return _InUse(result, version, editable, lock)


def _prune(cache: Path) -> None:
    """Remove the results that are replaced or old, and what killed processes have left. The caller has the lock of the cache."""
    kept: list[str] = []
    with suppress(OSError):  # the next result tries again
        by_use = sorted([(path.stat().st_mtime, path) for path in sorted(cache.iterdir()) if path.is_dir()])
        for used_at, path in reversed(by_use):
            is_current = path.stem not in kept and path.with_suffix(".json").exists()
            is_recent = len(kept) < _KEPT_RESULTS or time.time() - used_at < _KEPT_SECONDS
            if (is_current and is_recent) or not _remove_unless_locked(path):
                kept.append(path.stem)
        for index in sorted(cache.glob("*.json")):
            if index.stem not in kept:
                index.unlink()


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


def _look_up(index: Path) -> tuple[Contents, str]:
    """Return the present contents of the paths that the last set-up has looked at, and the first path that has changed."""
    try:
        before = msgspec.json.decode(index.read_bytes(), type=Contents)
    except (OSError, msgspec.DecodeError):
        return {}, ""
    now = _contents(before)
    for directory in [path for path in dict.fromkeys(_PACKAGES) if now.get(path) != before.get(path)]:
        old, new = before[directory], now[directory]
        # Python lists the directory to find a few names. A name that has gone matters only if a path below it was read.
        if isinstance(old, list) and isinstance(new, list):
            added = [Path(directory, name) for name in new if name not in old]
            now[directory] = new if _may_be_used(added, before) else old
    return now, next((_difference(path, before, now) for path in before if now[path] != before[path]), "")


def _difference(path: str, before: Contents, now: Contents) -> str:
    """Return a path that has changed. For a listed directory, that is a name which has come or gone."""
    old, new = before[path], now[path]
    return path + min(set(old) ^ set(new)) if isinstance(old, list) and isinstance(new, list) else path


def _may_be_used(added: list[Path], paths: Iterable[str]) -> bool:
    """Tell whether the Python code among these paths names a new package, or a group of plugins that a new package has."""
    if any(path.suffix == ".pth" for path in added):  # each Python runs it
        return True
    words = [re.split(r"[.-]", path.name)[0] for path in added]
    for path in added:
        with suppress(OSError):
            words += _GROUP.findall((path / "entry_points.txt").read_text("latin-1"))
    names = "|".join(re.escape(word.lower()).replace("_", "[-_.]") for word in words)
    # The name follows `import` or `from`, or begins a text, as in `import_module("redis")`.
    pattern = re.compile(rf"""(import |from |, |["'])({names})\b""")
    for source in [Path(path) for path in paths if words and path.endswith(".py")]:
        with suppress(OSError):
            if pattern.search(source.read_text("latin-1").lower()):
                return True
    return False


def _contents(paths: Iterable[str]) -> Contents:
    return {path: _content(path) for path in paths}


def _content(path: str) -> str | bool | list[str]:
    try:
        if path.endswith("/"):  # hidden names and caches come and go, and no set-up depends on them
            return [name for name in sorted(os.listdir(path)) if not name.startswith((".", "__pycache__"))]  # noqa: PTH208  # names
        status = os.stat(path)  # noqa: PTH116  # this runs for thousands of paths
        return digest_of_version(path, status.st_size, status.st_ctime_ns) if stat.S_ISREG(status.st_mode) else True
    except OSError:
        return False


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
            announce("waiting for the setup of another process")
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        except OSError:  # NFS cannot lock a directory. Both processes then do the work, and `_store` keeps one result
            pass
        yield
    finally:
        os.close(descriptor)
        announce("")


def _store(index: Path, version: str, make: Callable[[Path, str], Iterable[str]], changed: str) -> Contents:
    """Make a result in a temporary directory, and rename it. So a reader never sees a partial one."""
    scratch = Path(tempfile.mkdtemp(dir=index.parent))
    try:
        contents = _contents(make(scratch / "disk", changed))
        # The digest is in an event. So it is that of the content: the inputs have paths, which differ between pytest and `run`.
        (scratch / "disk" / "digest").write_text(image_of({"/": str(scratch / "disk" / "files")}).digest, "ascii")
        try:
            (scratch / "disk").rename(_result_for(index, version, contents))
        except OSError:
            if not _result_for(
                index, version, contents
            ).is_dir():  # else it is there from an earlier state of the files
                raise
        (scratch / "index").write_bytes(msgspec.json.encode(contents))
        (scratch / "index").replace(index)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    return contents
