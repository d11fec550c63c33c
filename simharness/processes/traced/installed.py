"""Finds installed programs. The presets import this module in the peer of a test, so it imports no other of ours."""

import os
import re
import shutil
import sys
from functools import cache
from pathlib import Path
from typing import Final

SYSTEM_PATH: Final = ("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin")
_VERSIONED_PATH: Final = ("usr/lib/postgresql/*/bin", "usr/pgsql-*/bin")
"""Debian and Red Hat keep the servers of PostgreSQL out of the PATH, so that several versions can be installed."""


def find_installed(name: str, path: str | None = None) -> str | None:
    """Return the absolute path of a program, or None if there is none.

    A name is looked for in `path` if there is one; else beside this Python, in your `PATH`, and in the usual places.
    """
    usual = (str(Path(sys.executable).parent), os.environ.get("PATH", ""), *SYSTEM_PATH, *_versioned_path())
    if name == "python" and path is None and not shutil.which(name, path=usual[0]):
        return sys.executable  # outside a virtual environment, Debian has only `python3`
    found = shutil.which(name, path=os.pathsep.join(usual) if path is None else path)
    return found and os.path.abspath(found)  # noqa: PTH100  # a virtual environment is found by the link, not by its target


@cache
def _versioned_path() -> list[str]:
    """Return the directories of `_VERSIONED_PATH`, the newest version first."""
    paths = [str(path) for pattern in _VERSIONED_PATH for path in sorted(Path("/").glob(pattern))]
    return sorted(paths, key=lambda path: [-int(number) for number in re.findall(r"\d+", path)])
