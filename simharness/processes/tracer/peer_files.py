"""List the files of a machine for the user: all of them for an export, or the logs for the report of a failed start."""

import os
import re
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from simharness.processes.disk.disk_calls import PROJECT_CHANGES
from simharness.processes.shared.process_protocol import WALL_START_NS
from simharness.processes.tracer.machine import ExecutableMachine
from simharness.processes.tracer.shared.peer_disk import VOLATILE, walk
from simharness.processes.tracer.shared.protocol import DiskEntry, LogFile

_LOG_PATH: Final = re.compile(rb"\.(log|err|out)$|/(logs?|logfile)(/[^/]+)?$")
_TAIL_BYTES: Final = 4_096
_MAX_LOG_FILES: Final = 2
_MAX_LINES: Final = 8


def entries_of(machine: ExecutableMachine) -> Iterator[DiskEntry]:
    """Yield the contents of the disk, of `/tmp` and the like, and of the volumes. Parents come first."""
    disk = machine.disk
    roots = [str(disk.files), *[f"{disk.volatile}{path}" for path in VOLATILE], *disk.volume_paths]
    for root in roots:
        for real, _ in walk(root):
            if real != f"{disk.files}{PROJECT_CHANGES}-copied":
                path = os.fsencode(machine.files.guest_path(real))
                yield DiskEntry(path, os.fsencode(real), machine.files.disk_of(real).modified_ns(real))


def log_files_of(machine: ExecutableMachine) -> tuple[LogFile, ...]:
    """Return the ends of the latest text files that the peer has written in this run, and that are named like logs."""
    entries = [
        entry
        for entry in entries_of(machine)
        if entry.modified_ns >= WALL_START_NS
        and _LOG_PATH.search(entry.path)
        and stat.S_ISREG(os.lstat(entry.real).st_mode)
    ]
    masked = machine.log.masked
    logs = [
        LogFile(masked(os.fsdecode(entry.path)), tuple(map(masked, lines)))
        for entry in sorted(entries, key=lambda entry: -entry.modified_ns)
        if (lines := _last_lines(Path(os.fsdecode(entry.real))))
    ]
    return tuple(logs[:_MAX_LOG_FILES])


def _last_lines(file: Path) -> list[str]:
    """Return nothing for a binary file, such as a write-ahead log."""
    with suppress(PermissionError), file.open("rb") as stream:
        stream.seek(max(0, file.stat().st_size - _TAIL_BYTES))
        tail = stream.read()
        if b"\0" not in tail:
            return [line for line in tail.decode(errors="replace").splitlines() if line.strip()][-_MAX_LINES:]
    return []
