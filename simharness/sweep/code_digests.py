"""Fingerprints the code that a sweep could run, so that saved results are not reused after an edit.

`row_file.py` stores the digests in the header of a result file. Project files are hashed by their
content, and installed packages by their size and modification time. Python's version stands in for
the standard library. Including too many files only costs a rerun, while missing a file could keep
a stale Pass.
"""

import os
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from stat import S_ISREG
from typing import Final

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
    for root in dict.fromkeys(Path(entry).resolve() for entry in (".", *sys.path, own_package.PACKAGE)):
        is_installed = root.name in ("site-packages", "dist-packages")
        if not is_installed and (root.is_relative_to(_STANDARD_LIBRARY) or root == Path(sys.prefix, "bin").resolve()):
            continue
        for path in _sources(root):
            with suppress(OSError):
                status = path.stat()
                if not S_ISREG(status.st_mode) or any(os.path.samestat(status, output) for output in output_stats):
                    continue
                if is_installed:  # too many files to read them all
                    installed[str(path)] = status.st_size, status.st_mtime_ns
                elif path not in sources:
                    sources[path] = str(path.relative_to(root)), blake2b(path.read_bytes(), digest_size=16).digest()
    return _digest(sorted(sources.values())), _digest((sys.version, sorted(installed.items())))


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
    links_to_ancestor = folder.parent.resolve().is_relative_to(folder.resolve())
    return not links_to_ancestor
