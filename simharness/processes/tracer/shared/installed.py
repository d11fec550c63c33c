"""Finds installed programs. The presets import this module in the peer of a test, so it imports no other of ours."""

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
    """Return the usual path of a program beside this Python, however `program` leads there. Other paths stay as they are."""
    own, path = python_directory(), Path(program)
    # Not the target of the program's own link: all virtual environments have the same one.
    return str(own / path.name) if os.path.realpath(path.parent) == os.path.realpath(own) else program


def is_this_python(program: str) -> bool:
    """Tell whether a path names the running interpreter, in the same virtual environment. That may hold copies of it."""
    path, own = Path(with_own_directory(program)), Path(os.path.normpath(sys.executable))
    return path.parent == own.parent and os.path.isfile(path) and filecmp.cmp(path, own)  # noqa: PTH113  # it raises no error


def this_python() -> str:
    """Return `sys.executable` as peers get it. It is the same for `../venv/bin/python` and `python3`."""
    own = Path(os.path.normpath(sys.executable))
    return next(filter(is_this_python, [str(own.with_name(name)) for name in ("python", "python3")]), str(own))


def find_installed(name: str, path: str | None = None) -> str | None:
    """Return the absolute path of a program, or None if there is none.

    A name is looked for in `path` if there is one; else beside this Python, in your `PATH`, and in the usual places.
    """
    usual = (str(python_directory()), os.environ.get("PATH", ""), *SYSTEM_PATH, *_versioned_path())
    if name == "python" and path is None and not shutil.which(name, path=usual[0]):
        return this_python()  # outside a virtual environment, Debian has only `python3`
    found = shutil.which(name, path=os.pathsep.join(usual) if path is None else path)
    return found and with_own_directory(os.path.abspath(found))  # noqa: PTH100  # a virtual environment is found by the link, not by its target


@cache
def _versioned_path() -> list[str]:
    """Return the directories of `_VERSIONED_PATH`, the newest version first."""
    paths = [str(path) for pattern in _VERSIONED_PATH for path in sorted(Path("/").glob(pattern))]
    return sorted(paths, key=lambda path: [-int(number) for number in re.findall(r"\d+", path)])
