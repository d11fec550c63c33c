"""Default output names, derived from the path of the scenario file (rulings C1, C3)."""

import hashlib
import os
import re
from pathlib import Path
from typing import Final

_UNSAFE: Final = re.compile(r"[^A-Za-z0-9._-]")
_PLAIN: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._]*")
_SCENARIOS: Final = "scenarios"
_MAX_CHARS: Final = 120
_HASH_DIGITS: Final = 8
PICTURE_MARK: Final = b'class="lanes"'
"""Each page and picture of a run contains it."""
SWEEPS: Final = Path(".simharness", "sweeps")
"""The folder for the failing scenarios of sweeps."""


def flat_name(parts: tuple[str, ...]) -> str:
    """Return a directory name for the path of a file: `-` between its parts, `_` for unusual characters, no suffix."""
    path = Path(*parts)
    return _UNSAFE.sub("_", "-".join((path.with_suffix("") if path.name else path).parts))


def default_name(file: str) -> str:
    """Return the name for a scenario file: its path below the working directory, without a leading `scenarios`.

    If another file could get the same name, the name ends in the first digits of the SHA-256 of the file's full path.
    """
    real, cwd = Path(os.path.realpath(file)), Path.cwd()  # `resolve` raises for a link to itself
    is_below_cwd = real.is_relative_to(cwd)
    parts = real.relative_to(cwd).parts if is_below_cwd else real.parts[-2:]
    in_tree = is_below_cwd and len(parts) > 1 and parts[0] == _SCENARIOS
    parts = parts[1:] if in_tree else parts
    name = flat_name(parts).lstrip(".-") or _SCENARIOS
    is_unique = is_below_cwd and len(name) <= _MAX_CHARS and all(_PLAIN.fullmatch(part) for part in parts)
    if is_unique and real.suffix == ".toml" and (in_tree or not cwd.joinpath(_SCENARIOS, *parts).exists()):
        return name
    return (
        f"{name[:_MAX_CHARS]}-{hashlib.sha256(str(real).encode(errors='surrogateescape')).hexdigest()[:_HASH_DIGITS]}"
    )
