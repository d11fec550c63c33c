"""Apply a `DiskCorruption` to the real directory of a peer, while no process uses the directory."""

import os
import stat
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from simharness.processes.disk.power_loss import read_file, walk
from simharness.simulator.disk.corruption import Damage, used_size
from simharness.simulator.scenario.faults.disks import DiskCorruption


def corrupt_file(
    directory: Path, fault: DiskCorruption, is_written: Callable[[Path], bool] = lambda _path: True
) -> Damage | None:
    """Damage one of the files for which `is_written` holds. Return None if none of them holds data."""
    paths = {_printable_name(path, directory): path for path in _private_files(directory) if is_written(path)}
    damage = fault.choose_damage({name: used_size(read_file(path)) for name, path in paths.items()})
    if damage is None:
        return None
    path = paths[damage.file]
    status = path.stat()
    content = damage.applied_to(read_file(path))
    path.chmod(0o600)
    with path.open("r+b") as file:  # change it in place, so that a sparse file keeps its holes
        os.pwrite(file.fileno(), content[damage.offset : damage.offset + 1], damage.offset)
        file.truncate(len(content))
    path.chmod(status.st_mode)
    return damage


def _private_files(directory: Path) -> list[Path]:
    """Return the regular files that have all their names below a directory.

    A symbolic link, or a hard link with a further name, could lead to a file of the real machine.
    """
    statuses = {path: path.lstat() for path in walk(directory)}
    name_counts = Counter(status.st_ino for status in statuses.values())
    return [
        path
        for path, status in statuses.items()
        if stat.S_ISREG(status.st_mode) and status.st_nlink == name_counts[status.st_ino]
    ]


def _printable_name(path: Path, directory: Path) -> str:
    return os.fsencode(path.relative_to(directory)).decode(errors="backslashreplace")  # a name need not be UTF-8
