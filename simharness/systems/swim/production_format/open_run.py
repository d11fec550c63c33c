"""Open a recorded SWIM run, detecting its format from the path.

A run is either a *bundle*, the directory that simharness writes, or an *archive* in the format of
the real deployment ("production"). The `simharness swim` commands open their input here.
"""

from pathlib import Path

from simharness.simulator.bundle.files import structured_io
from simharness.simulator.bundle.manifest import MANIFEST
from simharness.simulator.bundle.reader import Bundle
from simharness.support.errors import InputError, RefusedError
from simharness.systems.swim.production_format.archive import Archive
from simharness.systems.swim.production_format.archive_files import packed, unpacked
from simharness.systems.swim.production_format.from_bundle import Simulated

Capture = Simulated | Archive
"""A run in production's format. Both classes have the same interface for reading it."""


def open_capture(path: Path) -> Capture:
    """Open a bundle directory, a `.tar.gz` archive or an unpacked archive.

    Raises:
        RefusedError: If it is none of them, or malformed, or a bundle's file does not match its hash.
    """
    with structured_io(path):
        if path.is_file():
            return Archive(packed(path))
        if not path.is_dir():
            rule = "neither a bundle directory nor a production archive"
            raise InputError(file=str(path), field="(root)", rule=rule)
        names = sorted(entry.name for entry in path.iterdir())
    # On a case-insensitive file system, `exists` would also match an archive's `MANIFEST.json`.
    if MANIFEST in names:
        return open_bundle(path)
    return Archive(unpacked(path))


def open_bundle(path: Path) -> Simulated:
    """Open a bundle directory.

    Raises:
        RefusedError: If it is not a bundle, or malformed, or a file does not match its hash.
    """
    bundle = Bundle(path)
    problems = bundle.verify()
    if problems:
        raise RefusedError(problems)
    return Simulated(bundle)
