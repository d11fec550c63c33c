"""A digest of the code that a run may use. A sweep continues only from rows that the same code has written.

The imported modules are not enough: a program runs in another process, and a host may import a module with some seeds only.
"""

import os
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from stat import S_ISREG
from typing import Final

_PACKAGE: Final = Path(__file__).resolve().parents[1]
_STANDARD_LIBRARY: Final = Path(os.__file__).resolve().parent
_SUFFIXES: Final = (".py", ".so", ".toml", ".json", ".yaml", ".yml", ".ini", ".cfg", ".conf", ".sql", ".lua")
"""Code and settings. Other files are left out, because logs and results often lie beside them."""


def code_digest(outputs: Collection[int]) -> str:
    """Return a digest of the sources in the working directory and on the search path, and of the installed versions.

    Args:
        outputs: Descriptors of files that the command writes. They are left out.
    """
    written = []
    for descriptor in outputs:
        with suppress(OSError):
            written.append(os.fstat(descriptor))
    versions: dict[str, bytes] = {}
    for root in dict.fromkeys(Path(entry).resolve() for entry in (".", *sys.path, str(_PACKAGE))):
        is_installed = root.name in ("site-packages", "dist-packages")
        if not is_installed and (root.is_relative_to(_STANDARD_LIBRARY) or root == Path(sys.prefix, "bin").resolve()):
            continue
        for path in _sources(root):
            with suppress(OSError):
                status = path.stat()
                if S_ISREG(status.st_mode) and not any(os.path.samestat(status, output) for output in written):
                    # Installed packages have too many files to read them all.
                    version = b"%d %d" % (status.st_size, status.st_mtime_ns) if is_installed else path.read_bytes()
                    versions[os.path.relpath(path)] = blake2b(version, digest_size=16).digest()
    return blake2b(repr((sys.version, sorted(versions.items()))).encode(), digest_size=8).hexdigest()


def _sources(root: Path) -> Iterator[Path]:
    """Yield the sources below a directory. Only folders that Python could import from are searched."""
    for folder, folders, files in os.walk(root, followlinks=True):
        real = Path(folder).resolve()
        folders[:] = [
            name
            for name in folders
            if name.isidentifier()
            and name not in ("__pycache__", "node_modules")
            and not Path(folder, name, "pyvenv.cfg").exists()
            and not real.is_relative_to(Path(folder, name).resolve())  # a link to a folder above
        ]
        yield from (Path(folder, name) for name in files if name.endswith(_SUFFIXES))
