"""Recognise interference from the real machine, so that it is not reported as a bug in the program.

A signal from another process or a full real disk becomes an `OutsideError` with advice for the user.
`project_sources` selects the files that the user might edit while a run is using them.
"""

import errno
import os
import re
import signal
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from simharness.simulator.disk.interface import DiskError
from simharness.support.errors import OutsideError

KILL_ADVICE: Final = "If the machine ran out of memory (see `dmesg`), free some or use fewer cores. Then run it again"
_MIN_FREE_BYTES: Final = 256 << 10
"""Most file systems refuse writes before their last block is used."""
_BYTECODE: Final = re.compile(r"/__pycache__(/[^/.]+)\.[^/]*pyc$")


def signal_error(process: str, number: int) -> OutsideError:
    """Return the error for a signal that neither the scenario nor a peer has sent."""
    if number == signal.SIGKILL:
        return OutsideError(f"{process} was killed from outside the simulation, by SIGKILL. {KILL_ADVICE}")
    return OutsideError(
        f"{process} got signal {number} ({signal.strsignal(number)}) from outside the simulation. Run it again"
    )


def _full_disk_error(path: object) -> OutsideError:
    disk = f"the real disk of {path}" if path else "the real disk"
    return OutsideError(
        f"{disk} is full (No space left on device). "
        "Free some space. Peers keep their files in TMPDIR, which can name another disk"
    )


def require_space(directory: str | os.PathLike[str], needed_bytes: int = 0) -> None:
    """Raise `OutsideError` if a real disk is full. The kernel runs most writes of a peer without showing us their result."""
    try:
        status = os.statvfs(directory)
    except FileNotFoundError:
        message = f"the temporary directory {directory} was removed from outside the simulation. Run it again"
        raise OutsideError(message) from None
    is_root = os.geteuid() == 0  # root may also use the reserved blocks
    free_bytes = (status.f_bfree if is_root else status.f_bavail) * status.f_frsize
    # A file system without a limit reports a total of 0.
    lacks_bytes = status.f_blocks != 0 and free_bytes < _MIN_FREE_BYTES + needed_bytes
    lacks_inodes = status.f_files != 0 and status.f_ffree == 0
    if lacks_bytes or lacks_inodes:
        raise _full_disk_error(directory)


def raise_if_disk_full(error: BaseException) -> None:
    """Raise `OutsideError` if a call of ours has failed for lack of space. A simulated fault is a `DiskError`."""
    if isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT} and not isinstance(error, DiskError):
        raise _full_disk_error(error.filename2 or error.filename) from None


@contextmanager
def reporting_full_disk() -> Iterator[None]:
    """Apply `raise_if_disk_full` to the error of a block."""
    try:
        yield
    except OSError as error:
        raise_if_disk_full(error)
        raise


def project_sources(paths: Iterable[str], writable: Sequence[str]) -> Iterator[str]:
    """Yield the files of the project among some absolute paths, with the source in place of bytecode.

    Hidden directories are left out, because tools write their caches there during a run.
    """
    roots = [f"{os.path.abspath(root)}/" for root in ("", *sys.path)]  # noqa: PTH100  # `sys.path` holds texts
    writable_roots = [f"{form(path)}/" for path in writable for form in (os.path.abspath, os.path.realpath)]
    excluded = (f"{sys.prefix}/lib/", f"{sys.base_prefix}/lib/", *writable_roots)
    for path in map(os.path.normpath, paths):
        if f"{path}/".startswith(excluded):
            continue
        if any(_is_visible_below(path, root) for root in roots):
            yield _BYTECODE.sub(r"\1.py", path)


def _is_visible_below(path: str, root: str) -> bool:
    """Return whether a path is below `root`, which ends with a slash, with no hidden directory in between."""
    if not path.startswith(root):
        return False
    directories = path.removeprefix(root).split("/")[:-1]
    return not any(name.startswith(".") for name in directories)
