"""Records what a step of `setup` or a template learns of the real machine, and tells later whether that has changed.

A step depends on each path that it names, even a missing one, and on each directory that it lists. But Python lists the project's
root for its imports, so any new file there would repeat the step. Ignoring files by suffix would miss a new `.md` that a script
loads. So Python explains its own listings, and reports the names that it looks for (`tracer/guest/guest_listings.py`).
If all listings of a directory are explained, only those names count. One listing without an explanation makes all names count.
"""

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from simharness.processes.tracer.shared.bytecode import CACHE_DIRECTORY
from simharness.processes.tracer.shared.overlay import real_names
from simharness.processes.tracer.shared.protocol import Inputs, Listing, Stamp


def stamp_of(path: bytes) -> Stamp:
    """Return numbers that change with a file, without reading it. They ignore the entries of a directory."""
    stamp: Stamp = ()
    with suppress(OSError):
        status = os.lstat(path)
        if stat.S_ISLNK(status.st_mode):
            stamp = (status.st_ino, status.st_ctime_ns)
            status = os.stat(path)  # noqa: PTH116  # bytes
        stamp += (status.st_mode, status.st_ino)
        stamp += (status.st_size, status.st_ctime_ns) if stat.S_ISREG(status.st_mode) else ()
    return stamp


def _names_in(directory: bytes) -> set[bytes]:
    """Return the names, and each subdirectory again with a slash, because a listing also tells the types."""
    try:
        names = set(map(os.fsencode, real_names(os.fsdecode(directory))))
        entries = sorted((entry.name, entry.is_dir(follow_symlinks=False)) for entry in os.scandir(directory))
        return names | {name + b"/" for name, is_directory in entries if is_directory and name in names}
    except OSError:
        return set()


def changed_names(directory: bytes, listing: Listing) -> Iterator[bytes]:
    """Yield the paths that have come or gone in a directory, if they matter to the step."""
    for name in sorted(_names_in(directory) ^ listing.names):
        if listing.unexplained or name in listing.wanted or name.lower().endswith(tuple(sorted(listing.suffixes))):
            yield os.path.join(directory, name)  # noqa: PTH118  # bytes


def with_own_changes(inputs: Inputs, writable: tuple[str, ...]) -> Inputs:
    """Return the inputs with the `writable` paths as they are now. Else a step that writes there would repeat in each run."""
    own = tuple([os.fsencode(f"{path}/") for path in writable])
    stamps = {path: stamp_of(path) for path in inputs.stamps if own and (os.path.realpath(path) + b"/").startswith(own)}
    listings = {
        path: replace(old, names=_names_in(path))
        for path, old in inputs.listings.items()
        if (path + b"/").startswith(own)
    }
    return Inputs(inputs.stamps | stamps, inputs.listings | listings)


def _is_input(path: str) -> bool:
    """Bytecode always matches its source, and in /proc a guest sees only itself."""
    return f"/{CACHE_DIRECTORY}" not in path and not path.startswith("/proc/")


class InputRecorder:
    """Notes the state of each real path when a guest first uses it, so an edit during the step counts as a change."""

    def __init__(self) -> None:
        self.inputs = Inputs({}, {})

    def note_path(self, path: str) -> None:
        """Note a path that a guest has named."""
        if (key := os.fsencode(path)) in self.inputs.stamps or not _is_input(path):
            return
        self.inputs.stamps[key] = stamp_of(key)
        if os.access(path, os.X_OK) and Path(path).is_file():  # Linux opens the interpreter of a script by itself
            with suppress(OSError, IndexError, ValueError), Path(path).open("rb") as file:
                if file.read(2) == b"#!":
                    self.note_path(os.fsdecode(file.readline().split()[0]))

    def listing_of(self, directory: str) -> Listing:
        """Return the record of a directory, whose path has no symbolic links."""
        if not _is_input(directory):
            return Listing(set())
        if (key := os.fsencode(directory)) not in self.inputs.listings:
            self.inputs.listings[key] = Listing(_names_in(key))
        return self.inputs.listings[key]

    def is_current(self) -> bool:
        """Tell whether no input has changed, appeared or gone."""
        return all(stamp_of(path) == stamp for path, stamp in self.inputs.stamps.items()) and not any(
            any(changed_names(*listed)) for listed in self.inputs.listings.items()
        )


def has_own_code_changed(since_ns: int) -> bool:
    """Tell whether the interpreter or a module of this process has changed since a time of the real clock."""
    files = [sys.executable, *[getattr(module, "__file__", None) for module in list(sys.modules.values())]]
    try:
        return any(Path(file).stat().st_ctime_ns >= since_ns for file in files if file)
    except OSError:
        return True
