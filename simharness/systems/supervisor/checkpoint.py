"""Write a job's checkpoints, and find the one to resume from.

The job's processes (*trainers*) call `publish`, and a supervisor calls `resolve` before it
resubmits the job. Both are generators that yield file calls (see `effects.py`). An *epoch* is the
period between two power cuts, and a call that names a past epoch fails.

A checkpoint is a file named `<step>.<trainer>`, where the step measures the job's progress. Its
content includes a digest, so a partly written file is recognised. The file `LATEST` is only for
people to read: it can be out of date, so supervisors list the directory instead.
"""

import hashlib
import re
from collections.abc import Mapping
from typing import Final

from simharness.systems.supervisor.config import NO_BUGS, Bugs, SupervisorBug
from simharness.systems.supervisor.effects import (
    FileSystem,
    FsData,
    FsDone,
    FsList,
    FsListing,
    FsRead,
    FsRename,
    FsSync,
    FsSyncDir,
    FsWrite,
    Process,
)

LATEST: Final = "LATEST"
TEMPORARY: Final = "t"
"""The name prefix of a checkpoint that is still being written."""

FS: Final[FileSystem] = "checkpoint"
_NAME: Final = re.compile(r"(\d{8,})\.[A-Za-z0-9._-]+")


def name_of(step: int, trainer: str) -> str:
    """Return the file name of a checkpoint."""
    return f"{step:08}.{trainer}"


def content_of(name: str) -> bytes:
    """Return the content of a whole checkpoint: its name and the digest of it."""
    return f"{name} {hashlib.blake2b(name.encode(), digest_size=16).hexdigest()}\n".encode()


def step_of(name: str, content: bytes) -> int | None:
    """Return a checkpoint's step, or None if the file is incomplete or not a checkpoint."""
    name_match = _NAME.fullmatch(name)
    return int(name_match[1]) if name_match and content == content_of(name) else None


def greatest(files: Mapping[str, bytes]) -> str | None:
    """Return the name of the valid checkpoint with the highest step. The last name wins a tie."""
    checkpoints = []
    for name, content in files.items():
        step = step_of(name, content)
        if step is not None:
            checkpoints.append((step, name))
    if not checkpoints:
        return None
    _, newest_name = max(checkpoints)
    return newest_name


def newest_step() -> Process[int]:
    """Return the highest checkpoint step on the disk, durable or not, or 0 if there is none."""
    listing = yield FsList(fs=FS)
    assert isinstance(listing, FsListing)
    name = greatest(listing.files)
    return 0 if name is None else _step_from_name(name)


def publish(step: int, trainer: str) -> Process[bool]:
    """Publish a checkpoint and point `LATEST` to it.

    Returns:
        Whether the checkpoint is known to be durable. False if a power cut interrupted the write.
    """
    name = name_of(step, trainer)
    temporary = f"{TEMPORARY}{name}"
    written = yield FsWrite(fs=FS, name=temporary, data=content_of(name))
    if not isinstance(written, FsDone):
        return False
    epoch = written.epoch
    for call in (
        FsSync(fs=FS, name=temporary, epoch=epoch),
        FsRename(fs=FS, old=temporary, new=name, epoch=epoch),
        FsSyncDir(fs=FS, epoch=epoch),
    ):
        reply = yield call
        if not isinstance(reply, FsDone):
            return False
    yield FsWrite(fs=FS, name=LATEST, data=name.encode())
    return True


def resolve(bugs: Bugs = NO_BUGS) -> Process[int]:
    """Find the newest valid checkpoint and make it durable, starting over after a power cut.

    Its trainer may not have synced it yet, and the job must not be told to resume from a checkpoint
    that can still be lost.

    Returns:
        The checkpoint's step, or 0 if there is none.
    """
    while True:
        listing = yield FsList(fs=FS)
        assert isinstance(listing, FsListing)
        name = greatest(listing.files)
        if SupervisorBug.TRUST_LATEST_POINTER in bugs:
            pointer = yield FsRead(fs=FS, name=LATEST)
            latest_name = pointer.data.decode("ascii", "replace") if isinstance(pointer, FsData) else ""
            name = latest_name if step_of(latest_name, listing.files.get(latest_name, b"")) is not None else None
        if name is None:
            return 0
        if SupervisorBug.RESOLVE_WITHOUT_SYNC in bugs:
            return _step_from_name(name)
        synced = yield FsSync(fs=FS, name=name, epoch=listing.epoch)
        if isinstance(synced, FsDone):
            synced = yield FsSyncDir(fs=FS, epoch=listing.epoch)
            if isinstance(synced, FsDone):
                return _step_from_name(name)


def _step_from_name(name: str) -> int:
    return int(name.partition(".")[0])
