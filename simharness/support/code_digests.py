"""Fingerprints the code that a run could use, to detect an edit or a machine with other code.

A sweep stores `code_digests` in its result file, and a cluster compares `InstalledCode`. Project
files are hashed by their content. Installed packages have too many files for that, so their size and
either their modification time or their version must do. Python's version stands in for
the standard library. Including too many files only costs a rerun, while missing a file could keep
a stale Pass.
"""

import os
import platform
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from hashlib import blake2b
from importlib import metadata
from pathlib import Path
from stat import S_ISREG
from typing import Final, NamedTuple, Self

from simharness.support import own_package

_STANDARD_LIBRARY: Final = Path(os.__file__).resolve().parent
_SUFFIXES: Final = (".py", ".so", ".toml", ".json", ".yaml", ".yml", ".ini", ".cfg", ".conf", ".sql", ".lua")
"""Code and settings. Other files are left out, because logs and results often lie beside them."""


def code_digests(outputs: Collection[int]) -> tuple[str, str]:
    """Return two digests: of the sources in the working directory and on `sys.path`, and of the installed packages.

    Hashing only the imported modules would miss programs that run in other processes, and modules that
    only some seeds import. The first digest does not depend on the machine, so that shards from
    several machines can be merged.

    Args:
        outputs: Descriptors of files that the command writes. They are left out.
    """
    output_stats = []
    for descriptor in outputs:
        with suppress(OSError):
            output_stats.append(os.fstat(descriptor))
    sources: dict[Path, tuple[str, bytes]] = {}  # the relative path and the hash of each file
    installed: dict[str, tuple[int, int]] = {}  # the size and the mtime, by path
    for root in _roots():
        is_installed = _holds_packages(root)
        for path in _sources(root):
            with suppress(OSError):
                status = path.stat()
                if not S_ISREG(status.st_mode) or any(os.path.samestat(status, output) for output in output_stats):
                    continue
                if is_installed:  # too many files to read them all
                    installed[str(path)] = status.st_size, status.st_mtime_ns
                elif path not in sources:
                    sources[path] = str(path.relative_to(root)), _hash_file(path)
    return _digest(sorted(sources.values())), _digest((sys.version, sorted(installed.items())))


class InstalledCode(NamedTuple):
    """The code of one machine, in a form that another machine can compare with its own."""

    roots: tuple[Path, ...]
    outputs: Path
    """A file or directory that is left out."""
    versions: dict[str, object]
    """What identifies the version of Python, of each package and of each file, by name or path."""

    @classmethod
    def of_this_process(cls, outputs: Path) -> Self:
        """Describe the code in the working directory and on `sys.path`."""
        roots = tuple(_roots())
        outputs = outputs.resolve()
        return cls(roots, outputs, _versions(roots, outputs))

    def differences_here(self) -> list[str]:
        """Return what is different, missing or extra on this machine. Python comes first, then packages, then files."""
        here = _versions(self.roots, self.outputs)
        return [name for name in self.versions | here if self.versions.get(name) != here.get(name)]


def _versions(roots: Collection[Path], outputs: Path) -> dict[str, object]:
    versions: dict[str, object] = {"Python": (sys.version, sys.prefix, platform.machine())}
    for package in metadata.distributions(path=[str(root) for root in roots if _holds_packages(root)]):
        versions.setdefault(f"the package {package.name}", package.version)
    for root in roots:
        is_installed = _holds_packages(root)
        may_hold_outputs = outputs != root and outputs.is_relative_to(root)
        for path in _sources(root):
            if may_hold_outputs and path.is_relative_to(outputs):
                continue
            with suppress(OSError):
                status = path.stat()
                if S_ISREG(status.st_mode):
                    versions[str(path)] = status.st_size if is_installed else _hash_file(path)
    return versions


def _roots() -> Iterator[Path]:
    """Yield the directories that code can come from, apart from Python's own."""
    for root in dict.fromkeys(Path(entry).resolve() for entry in (".", *sys.path, own_package.PACKAGE)):
        belongs_to_python = root.is_relative_to(_STANDARD_LIBRARY) or root == Path(sys.prefix, "bin").resolve()
        if _holds_packages(root) or not belongs_to_python:
            yield root


def _holds_packages(root: Path) -> bool:
    return root.name in ("site-packages", "dist-packages")


def _hash_file(path: Path) -> bytes:
    return blake2b(path.read_bytes(), digest_size=16).digest()


def _digest(value: object) -> str:
    return blake2b(repr(value).encode(), digest_size=8).hexdigest()


def _sources(root: Path) -> Iterator[Path]:
    """Yield the sources below a directory. Only folders that Python could import from are searched."""
    for folder, subfolders, files in os.walk(root, followlinks=True):
        subfolders[:] = [name for name in subfolders if _may_hold_sources(Path(folder, name))]
        yield from (Path(folder, name) for name in files if name.endswith(_SUFFIXES))


def _may_hold_sources(folder: Path) -> bool:
    if not folder.name.isidentifier() or folder.name in ("__pycache__", "node_modules"):
        return False
    if folder.joinpath("pyvenv.cfg").exists():  # a virtual environment
        return False
    links_to_ancestor = folder.is_symlink() and folder.parent.resolve().is_relative_to(folder.resolve())
    return not links_to_ancestor
