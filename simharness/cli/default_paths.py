"""Default names for the output of commands, derived from the path of the scenario file.

For example, `scenarios/raft/split.toml` becomes `raft-split`. Two different files must not get the
same name, or one run would overwrite the other's output. A name that could be ambiguous therefore
ends in a hash of the full path.
"""

import hashlib
import os
import re
from pathlib import Path
from typing import Final

_UNSAFE_CHARACTER: Final = re.compile(r"[^A-Za-z0-9._-]")
_PLAIN_COMPONENT: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._]*")
"""A path component that `flat_name` keeps unchanged, and that does not contain its `-` separator."""
_SCENARIOS: Final = "scenarios"
_MAX_CHARS: Final = 120
_HASH_DIGITS: Final = 8
PICTURE_MARK: Final = b'class="lanes"'
"""Occurs in every HTML page and SVG of a run, and so identifies files that we may overwrite."""
SWEEPS: Final = Path(".simharness", "sweeps")
"""The folder for the failing scenarios of sweeps."""


def flat_name(parts: tuple[str, ...]) -> str:
    """Join the components of a path with `-`, dropping the suffix and replacing unsafe characters."""
    path = Path(*parts)
    if path.name:
        path = path.with_suffix("")
    return _UNSAFE_CHARACTER.sub("_", "-".join(path.parts))


def default_name(file: str) -> str:
    """Return the output name of a scenario file, based on its path below the working directory."""
    path = Path(os.path.realpath(file))  # `Path.resolve` raises on a symlink loop
    cwd = Path.cwd()
    is_below_cwd = path.is_relative_to(cwd)
    parts = path.relative_to(cwd).parts if is_below_cwd else path.parts[-2:]
    is_in_scenarios = is_below_cwd and len(parts) > 1 and parts[0] == _SCENARIOS
    if is_in_scenarios:
        parts = parts[1:]
    name = flat_name(parts).lstrip(".-") or _SCENARIOS

    is_lossless = is_below_cwd and path.suffix == ".toml" and all(_PLAIN_COMPONENT.fullmatch(part) for part in parts)
    if not is_lossless or len(name) > _MAX_CHARS:
        return _append_hash(name, path)
    # If both `x.toml` and `scenarios/x.toml` exist, the latter gets the plain name.
    if not is_in_scenarios and cwd.joinpath(_SCENARIOS, *parts).exists():
        return _append_hash(name, path)
    return name


def _append_hash(name: str, path: Path) -> str:
    digest = hashlib.sha256(str(path).encode(errors="surrogateescape")).hexdigest()
    return f"{name[:_MAX_CHARS]}-{digest[:_HASH_DIGITS]}"
