"""A worker of `torchrun` in the simulator: run the script under the probe, and emit its records as events."""

import hashlib
import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch.guest.probe import Probe
from simharness.systems.training.pytorch.guest.script import run_script
from simharness.systems.training.pytorch.records import Listing, Moment, Observation, torchrun_variables

_STEP_SECONDS: Final = 0.5
"""Computing takes no virtual time. Without this, the job would be over before most faults strike."""


def main() -> None:
    """Run the command that the launcher has chosen."""
    launch = msgspec.json.decode(os.environ[protocol.LAUNCH_VARIABLE], type=protocol.Launch)
    project = Path.cwd()
    checkpoints = project / launch.checkpoints
    os.chdir(launch.working_directory)
    rank = int(os.environ["RANK"])
    token = protocol.new_token()
    protocol.emit(protocol.RANK_STARTED, rank=rank, token=token)
    if os.environ["WORLD_SIZE"] == "1":  # a job with one rank runs as if without a launcher, as in `properties`
        for name in torchrun_variables(rank=0, ranks=1):
            os.environ.pop(name, None)

    def report(kind: str, record: Observation | Listing) -> None:
        protocol.emit(kind, token=token, record=msgspec.json.encode(record).decode())

    list_files = _Lister(checkpoints, partial(report, protocol.LISTING)).report if rank == 0 else lambda _: None

    def before_step() -> None:
        list_files(Moment.BEFORE_STEP)
        time.sleep(_STEP_SECONDS / 2)
        list_files(Moment.DURING_STEP)  # at the end of the step, another rank may already be saving
        time.sleep(_STEP_SECONDS / 2)

    Probe(partial(report, protocol.RECORD), before_step, is_frozen=False).install()
    list_files(Moment.START)
    try:
        run_script(launch.command, project)
    except SystemExit as exit_request:
        if exit_request.code:
            raise
    list_files(Moment.EXIT)
    protocol.emit(protocol.RANK_FINISHED)


class _FirstContent(NamedTuple):
    """The content of a file when it was first listed."""

    size: int
    digest: str

    def is_start_of(self, content: bytes) -> bool:
        return self.size > 0 and _digest(content[: self.size]) == self.digest


class _Lister:
    """Makes the listings of one attempt."""

    def __init__(self, directory: Path, report: Callable[[Listing], None]) -> None:
        self._directory = directory
        self._report = report
        self._steps = 0
        self._known: dict[str, _FirstContent] = {}

    def report(self, moment: Moment) -> None:
        files = {}
        for path in _files_below(self._directory):
            name = str(path.relative_to(self._directory))
            with suppress(OSError):  # the file has just been removed
                content = os.fsencode(path.readlink()) if path.is_symlink() else path.read_bytes()
                known = self._known.get(name)
                files[name] = known if known and known.is_start_of(content) else _first_content(content)
        self._known = files
        self._report(Listing(moment, self._steps, {name: first.digest for name, first in files.items()}))
        self._steps += moment is Moment.DURING_STEP


def _files_below(directory: Path) -> list[Path]:
    """Return the regular files and the symbolic links, such as `latest`."""
    # Unlike `rglob`, `walk` tolerates a folder that another rank removes meanwhile.
    entries = sorted(os.walk(directory))
    paths = sorted(Path(parent, name) for parent, folders, files in entries for name in (*folders, *files))
    return [path for path in paths if path.is_symlink() or path.is_file()]


def _first_content(content: bytes) -> _FirstContent:
    return _FirstContent(len(content), _digest(content))


def _digest(content: bytes) -> str:
    return hashlib.blake2b(content, digest_size=6).hexdigest()
