"""List the files of a machine for the user: all of them for an export, or the logs for the report of a failed start."""

import os
from collections.abc import Iterator
from pathlib import Path

from simharness.processes.disk.disk_calls import PROJECT_CHANGES
from simharness.processes.shared.log_files import log_ends
from simharness.processes.shared.process_protocol import WALL_START_NS
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.shared.peer_disk import VOLATILE, walk
from simharness.processes.tracer.shared.protocol import DiskEntry, LogFile


def entries_of(machine: Machine) -> Iterator[DiskEntry]:
    """Yield the contents of the disk, of `/tmp` and the like, and of the volumes. Parents come first."""
    disk = machine.disk
    roots = [str(disk.files), *[f"{disk.volatile}{path}" for path in VOLATILE], *disk.volume_paths]
    for root in roots:
        for real, _ in walk(root):
            if real != f"{disk.files}{PROJECT_CHANGES}-copied":
                path = os.fsencode(machine.files.guest_path(real))
                yield DiskEntry(path, os.fsencode(real), machine.files.disk_of(real).modified_ns(real))


def log_files_of(machine: Machine) -> tuple[LogFile, ...]:
    """Return the ends of the latest logs of this run. On a volume, a log must have the peer's name in its path."""
    files = []
    for entry in sorted(entries_of(machine), key=lambda entry: -entry.modified_ns):
        path = os.fsdecode(entry.path)
        real = os.fsdecode(entry.real)
        if entry.modified_ns >= WALL_START_NS and (not machine.files.volume_of(real) or machine.start.peer in path):
            files.append((path, Path(real)))
    masked = machine.log.masked
    return tuple([LogFile(masked(path), tuple(map(masked, lines))) for path, lines in log_ends(files).items()])
