"""Record which host files a cached step depends on, and check later whether they have changed.

The step is a peer's `setup` command, or the imports of a template process. It depends on every path
that it uses, even a missing path, and on every directory that it lists.

Python lists the project's root for its imports, so any new file there would invalidate the cache.
Ignoring files by suffix would miss a new `.md` file that a script loads. Instead, Python *explains*
its own listings by reporting the names that it looks for (`tracer/guest/guest_listings.py`). If all
listings of a directory are explained, only those names matter. Otherwise all names do.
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
    """Return metadata that changes when the file does, or an empty tuple for a missing file.

    A directory's stamp does not depend on its entries.
    """
    stamp: Stamp = ()
    with suppress(OSError):
        status = os.lstat(path)
        if stat.S_ISLNK(status.st_mode):
            stamp = (status.st_ino, status.st_ctime_ns)
            status = os.stat(path)  # noqa: PTH116  # bytes
        stamp += (status.st_mode, status.st_ino)
        if stat.S_ISREG(status.st_mode):
            stamp += (status.st_size, status.st_ctime_ns)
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
    """Yield the paths that were added to or removed from a directory, if they matter to the step."""
    for name in sorted(_names_in(directory) ^ listing.names):
        if listing.unexplained or name in listing.wanted or name.lower().endswith(tuple(sorted(listing.suffixes))):
            yield os.path.join(directory, name)  # noqa: PTH118  # bytes


def with_own_changes(inputs: Inputs, writable: tuple[str, ...]) -> Inputs:
    """Return the inputs with everything below `writable` updated to its current state.

    Otherwise a step that writes there would invalidate its own cache entry.
    """
    prefixes = tuple([os.fsencode(f"{path}/") for path in writable])
    stamps = {
        path: stamp_of(path)
        for path in inputs.stamps
        if prefixes and (os.path.realpath(path) + b"/").startswith(prefixes)
    }
    listings = {
        path: replace(listing, names=_names_in(path))
        for path, listing in inputs.listings.items()
        if (path + b"/").startswith(prefixes)
    }
    return Inputs(inputs.stamps | stamps, inputs.listings | listings)


def _is_input(path: str) -> bool:
    """Exclude bytecode, which always matches its source, and `/proc`, where a peer sees only itself."""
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
        if any(stamp_of(path) != stamp for path, stamp in self.inputs.stamps.items()):
            return False
        return not any(any(changed_names(path, listing)) for path, listing in self.inputs.listings.items())


def has_own_code_changed(since_ns: int) -> bool:
    """Tell whether the interpreter or a module of this process has changed since a time of the real clock."""
    files = [sys.executable, *[getattr(module, "__file__", None) for module in list(sys.modules.values())]]
    try:
        return any(Path(file).stat().st_ctime_ns >= since_ns for file in files if file)
    except OSError:
        return True
