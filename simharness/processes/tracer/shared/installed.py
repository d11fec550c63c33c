"""Find the programs that peers run, and give the running Python one canonical path.

The presets import this module inside the test peer, so it imports nothing else from simharness.
"""

import filecmp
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


def python_directory() -> Path:
    """Return the directory of the running interpreter, without `..`."""
    return Path(os.path.normpath(sys.executable)).parent


def with_own_directory(program: str) -> str:
    """Return the canonical path of a program in this Python's directory. Other paths are unchanged."""
    directory = python_directory()
    path = Path(program)
    # Resolve only the parent: the `python` links of different virtual environments share one target.
    if os.path.realpath(path.parent) == os.path.realpath(directory):
        return str(directory / path.name)
    return program


def is_this_python(program: str) -> bool:
    """Return whether a path is the running interpreter, or a link or copy in the same directory."""
    path = Path(with_own_directory(program))
    interpreter = Path(os.path.normpath(sys.executable))
    return path.parent == interpreter.parent and os.path.isfile(path) and filecmp.cmp(path, interpreter)  # noqa: PTH113  # it raises no error


def this_python() -> str:
    """Return the interpreter's path for peers, which does not depend on how this process was started."""
    interpreter = Path(os.path.normpath(sys.executable))
    for name in ("python", "python3"):
        candidate = str(interpreter.with_name(name))
        if is_this_python(candidate):
            return candidate
    return str(interpreter)


def find_installed(name: str, path: str | None = None) -> str | None:
    """Return the absolute path of a program, or None if there is none.

    Search `path` if it is given. Otherwise search this Python's directory, `PATH`, and the usual
    system directories.
    """
    if path is None:
        beside_python = str(python_directory())
        if name == "python" and not shutil.which(name, path=beside_python):
            return this_python()  # outside a virtual environment, Debian has only `python3`
        path = os.pathsep.join((beside_python, os.environ.get("PATH", ""), *SYSTEM_PATH, *_versioned_path()))
    program = shutil.which(name, path=path)
    if program is None:
        return None
    # Python finds its virtual environment from the path of the link, not from the link's target.
    return with_own_directory(os.path.abspath(program))  # noqa: PTH100  # `resolve` would follow links


@cache
def _versioned_path() -> list[str]:
    """Return the directories of `_VERSIONED_PATH`, the newest version first."""
    paths = [str(path) for pattern in _VERSIONED_PATH for path in sorted(Path("/").glob(pattern))]
    return sorted(paths, key=lambda path: [-int(number) for number in re.findall(r"\d+", path)])
