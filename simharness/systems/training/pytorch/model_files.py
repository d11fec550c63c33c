"""The part of `train_keeps_checkpoints` about the model files that a finished job leaves.

A restart never reads a final export, so no step shows its loss. The pytest process does not import torch,
so we read only the framing of the files.
"""

import json
import os
import zipfile
from pathlib import Path
from typing import Final

from simharness.systems.training.pytorch.checkpoints import kind_of
from simharness.systems.training.pytorch.verdicts import ClaimFailedError

_LENGTH_BYTES: Final = 8

Survey = dict[str, bool]
"""For the path of each file in a directory, whether it is a complete zip archive or safetensors file. A log is not."""


def check_complete(found: Survey, uninterrupted: Survey) -> None:
    """Check that a run leaves no file half written that the uninterrupted run leaves complete."""
    for path, is_complete in found.items():
        if uninterrupted.get(path) and not is_complete:
            raise ClaimFailedError(f"the job finishes, but leaves `{path}` half written")


def check_present(found: Survey, first: Survey, second: Survey) -> None:
    """Check that a run leaves each kind of model file that two uninterrupted runs leave.

    We compare kinds, because a crash may change which steps are saved. The second run rules out random names.
    """
    if missing := sorted((_model_kinds(first) & _model_kinds(second)) - _model_kinds(found)):
        path = next(path for path in first if kind_of(path) == missing[0])
        raise ClaimFailedError(f"the job finishes without `{path}`, which the uninterrupted run leaves")


def _model_kinds(files: Survey) -> set[str]:
    return {kind_of(path) for path, is_complete in files.items() if is_complete}


def survey(directory: Path) -> Survey:
    """Look at each file below `directory`.

    `torch.save` writes zip archives, as numpy does. Its legacy format from before PyTorch 1.6 is not recognised.
    """
    paths = [Path(parent, name) for parent, _, names in sorted(os.walk(directory)) for name in sorted(names)]
    files = [path for path in paths if path.is_file() and not path.is_symlink()]
    return {str(path.relative_to(directory)): zipfile.is_zipfile(path) or _is_safetensors(path) for path in files}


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
