"""List the checkpoint directory from inside a simulated rank. `listings.py` judges the listings."""

import hashlib
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from simharness.systems.training.pytorch.model_files import files_below, is_model_file
from simharness.systems.training.pytorch.records import Listing, Moment


class _FirstContent(NamedTuple):
    """The content of a file when it was first listed."""

    size: int
    digest: str

    def is_start_of(self, content: bytes) -> bool:
        return self.size > 0 and _digest(content[: self.size]) == self.digest


class Lister:
    """Makes the listings of one attempt."""

    def __init__(self, directory: Path, report: Callable[[Listing], None]) -> None:
        self._directory = directory
        self._report = report
        self._steps = 0
        self._known: dict[str, _FirstContent] = {}

    def report(self, moment: Moment) -> None:
        """Report the current digest of each file."""
        files = {}
        for path in files_below(self._directory):
            name = str(path.relative_to(self._directory))
            with suppress(OSError):  # the file has just been removed
                content = os.fsencode(path.readlink()) if path.is_symlink() else path.read_bytes()
                known = self._known.get(name)
                # A log that has only grown keeps its digest, so that it is no part of a save. A model file
                # does not, because a torn one may begin like each of its later versions.
                if known and not is_model_file(path) and known.is_start_of(content):
                    files[name] = known
                else:
                    files[name] = _first_content(content)
        self._known = files
        self._report(Listing(moment, self._steps, {name: first.digest for name, first in files.items()}))
        if moment is Moment.DURING_STEP:  # the last listing before the step is finished
            self._steps += 1


def _first_content(content: bytes) -> _FirstContent:
    return _FirstContent(len(content), _digest(content))


def _digest(content: bytes) -> str:
    return hashlib.blake2b(content, digest_size=6).hexdigest()
