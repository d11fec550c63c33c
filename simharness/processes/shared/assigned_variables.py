"""Guess from its source code which environment variables a program changes.

A template does not share an import that reads one of them. The guess only avoids a slow start or an
error, because each peer checks its imports anyway (`guest/stale_imports.py`).
"""

import re
from pathlib import Path
from typing import Final

_CHANGE: Final = re.compile(rb"environ(\[.*\] *\+?=(?!=)| *\|=|\.(setdefault|update|pop)\()|putenv\(|del .*environ\[")
_NAME: Final = re.compile(rb"""(?<=["'])[A-Z][A-Z0-9_]+(?=["'])|\b[A-Z][A-Z0-9_]+(?==[^=])""")
"""A string or a keyword argument in capitals. It may be far from the change, as in a loop over names."""
_LOADS_ENV_FILE: Final = re.compile(rb"dotenv|\bread_env\(")
_NAME_IN_ENV_FILE: Final = re.compile(rb"^(?:export +)?(\w+) *=", re.MULTILINE)


def assigned_variables(source: bytes, directory: Path) -> list[str]:
    """Return the variables that a file in `directory` may change."""
    names: list[str] = []
    if _CHANGE.search(source):
        names += [name.decode() for name in _NAME.findall(source)]
    if _LOADS_ENV_FILE.search(source):
        names += variables_in_env_files(directory)
    return names


def variables_in_env_files(directory: Path) -> list[str]:
    """Return the variables in files such as `.env.test` and `prod.env`, from `directory` up to the working directory."""
    root = Path.cwd()
    parents = [parent for parent in directory.parents if parent.is_relative_to(root)]
    files = [file for place in (directory, *parents) for file in sorted(place.glob("*.env*")) if file.is_file()]
    return [name.decode() for file in files for name in _NAME_IN_ENV_FILE.findall(_read_or_empty(file))]


def _read_or_empty(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError:
        return b""
