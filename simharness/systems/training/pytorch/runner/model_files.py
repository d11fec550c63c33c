"""Tell whether the model files that a run leaves are complete. The runner has no torch, so this reads only their framing."""

import json
import os
import zipfile
from pathlib import Path
from typing import Final

_LENGTH_BYTES: Final = 8


def survey(directory: Path) -> dict[str, bool]:
    """Return for each file below `directory` whether it is a complete zip archive or safetensors file.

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
