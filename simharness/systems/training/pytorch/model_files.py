"""The part of `train_keeps_checkpoints` about the model files that a finished job leaves.

A *model file* is a safetensors file or a zip archive in the checkpoint directory. A restart never reads a final
export, so no step shows its loss. The pytest process does not import torch, so we read only the framing of the files.
"""

import json
import os
from pathlib import Path
from typing import Final

from simharness.systems.training.pytorch.checkpoints import kind_of
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError

_LENGTH_BYTES: Final = 8
_END_RECORD_BYTES: Final = 22
_END_RECORD_SIGNATURE: Final = b"PK\x05\x06"
"""A zip archive without a comment ends with its "end of central directory" record, which begins like this."""

Survey = dict[str, bool]
"""For the path of each file in a directory, whether it is a complete model file. False for a torn one, and for a log."""
Dated = dict[str, int]
"""For the path of each complete model file, the step after which it was saved, counted from the start of the run.

`runner/saves.py` and `listings.py` date files differently, so only dates from the same one can be compared.
"""


def check_complete(found: Survey, uninterrupted: Survey) -> None:
    """Check that a run leaves no file half written that the uninterrupted run leaves complete."""
    for path, is_complete in found.items():
        if uninterrupted.get(path) and not is_complete:
            raise ClaimFailedError(f"the job finishes, but leaves `{path}` half written, or as a broken link")


def check_present(found: Dated, uninterrupted: Dated) -> None:
    """Check that each model file of the uninterrupted run has its own counterpart in another run.

    A counterpart is of the same kind (`checkpoints.kind_of`), and was saved after the same step or a later one.
    Equal paths would be too much to ask: a restart may use a new numbered directory, and a job that keeps
    its last two saves drops an older one when it saves on SIGTERM.

    Raises:
        ClaimFailedError: If a file has no counterpart.
        InconclusiveError: If its counterpart may have another name.
    """
    if (lost := _without_counterpart(found, uninterrupted)) is None:
        return
    step = uninterrupted[lost]
    outcome = f"with `{lost}` from step {found[lost]}" if lost in found else f"without `{lost}`"
    loss = f"the job finishes {outcome}, but the uninterrupted run saves that file after step {step}"
    kinds = {kind_of(path) for path in uninterrupted}
    if candidates := [path for path in found if kind_of(path) not in kinds and found[path] >= step]:
        raise InconclusiveError(f"{loss}. We cannot tell whether `{candidates[0]}` replaces it")
    raise ClaimFailedError(loss)


def _without_counterpart(found: Dated, uninterrupted: Dated) -> str | None:
    """Return a file of the uninterrupted run that has no counterpart, if any.

    All files have one exactly if, for each kind and step, the other run has as many files from that step on.
    """
    for path, step in uninterrupted.items():
        expected = _paths_since(uninterrupted, kind_of(path), step)
        if len(_paths_since(found, kind_of(path), step)) < len(expected):
            # Name a file that the user will indeed miss, or find outdated.
            return next(other for other in expected if other not in found or found[other] < step)
    return None


def _paths_since(files: Dated, kind: str, step: int) -> list[str]:
    return [path for path, saved_after in files.items() if saved_after >= step and kind_of(path) == kind]


def complete_paths(files: Survey) -> list[str]:
    """Return the paths of the complete model files."""
    return [path for path, is_complete in files.items() if is_complete]


def survey(directory: Path) -> Survey:
    """Look at each file below `directory`."""
    return {str(path.relative_to(directory)): is_model_file(path) for path in files_below(directory)}


def files_below(directory: Path) -> list[Path]:
    """Return the regular files and the symbolic links, such as `latest`."""
    # Unlike `rglob`, `walk` tolerates a folder that another rank removes meanwhile.
    entries = sorted(os.walk(directory))
    paths = sorted(Path(parent, name) for parent, folders, files in entries for name in (*folders, *files))
    return [path for path in paths if path.is_symlink() or path.is_file()]


def is_model_file(path: Path) -> bool:
    """Return whether a file is a complete model file. A link such as `best` counts if it leads to one, or to its directory."""
    files = sorted(path.glob("*")) if path.is_dir() else [path]
    return any(file.is_file() and (_is_archive(file) or _is_safetensors(file)) for file in files)


def _is_archive(path: Path) -> bool:
    """`torch.save` writes zip archives, as numpy does. Its legacy format from before PyTorch 1.6 is not recognised.

    `zipfile.is_zipfile` would accept a torn shard of `torch.distributed.checkpoint`, which is a sequence of archives.
    """
    try:
        with path.open("rb") as file:
            file.seek(-_END_RECORD_BYTES, os.SEEK_END)
            return file.read().startswith(_END_RECORD_SIGNATURE)
    except OSError:  # too short
        return False


def _is_safetensors(path: Path) -> bool:
    """The format is the length of a JSON header, the header, and the data: https://github.com/huggingface/safetensors."""
    try:
        with path.open("rb") as file:
            header_bytes = int.from_bytes(file.read(_LENGTH_BYTES), "little")
            data_bytes = path.stat().st_size - _LENGTH_BYTES - header_bytes
            if data_bytes < 0:
                return False
            header = json.loads(file.read(header_bytes))
        ends = [entry["data_offsets"][1] for name, entry in header.items() if name != "__metadata__"]
        return bool(max(ends, default=0) == data_bytes)
    except (OSError, ValueError, LookupError, TypeError, AttributeError):  # any other kind of file
        return False
