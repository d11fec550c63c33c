"""Make the bytecode caches of the host's Python modules always look up to date to a peer.

Compiling a module makes different system calls than loading its `.pyc` file, and leaves a different
heap. A run would thus depend on the state of the caches. So when a peer opens a missing or stale
cache, the tracer compiles the module and redirects the call to the result.
"""

import hashlib
import importlib.util
import os
import py_compile
import re
import struct
import sys
import warnings
from contextlib import suppress
from pathlib import Path
from typing import Final

from simharness.support.stale_bytecode import is_stale

CACHE_DIRECTORY: Final = "__pycache__"
_SUFFIX: Final = f".{sys.implementation.cache_tag}.pyc"
_PACKAGES: Final = re.compile(r"/(site|dist)-packages/")
_UINT32_MASK: Final = 0xFFFF_FFFF


def replacement_for(cache: str, directory: str) -> str | None:
    """Return an up-to-date substitute for the `.pyc` file `cache`, or None to use `cache` itself.

    Substitutes are stored in `directory`, which must end with a slash.
    """
    if not cache.endswith(_SUFFIX):
        # We cannot compile for another Python, for `-O` or for pytest, so we can only hide a stale file.
        return f"{directory}missing" if is_stale(cache, _source_of(cache)) else None
    with suppress(OSError, ValueError, py_compile.PyCompileError), warnings.catch_warnings(action="ignore"):
        source = importlib.util.source_from_cache(cache)
        status = Path(source).stat()
        # The header of a valid cache: magic number, flags, and the source's mtime and size (PEP 552).
        header = importlib.util.MAGIC_NUMBER + struct.pack(
            "<3I", 0, int(status.st_mtime) & _UINT32_MASK, status.st_size & _UINT32_MASK
        )
        if _starts_with(cache, header) and not is_stale(cache, source):
            return None
        if _PACKAGES.search(source) and not (sys.dont_write_bytecode or os.path.lexists(cache)):
            # Some installers compile nothing. Write the real cache as Python would, or each new
            # tracer would compile the package again.
            with suppress(OSError):
                _compile(source, cache)
                return None
        replacement = directory + hashlib.sha256(os.fsencode(f"{source} {status.st_ctime_ns}")).hexdigest()
        if not _starts_with(replacement, header):
            _compile(source, replacement)
        return replacement
    return None  # the guest reports what is wrong with the source


def _source_of(cache: str) -> str:
    """Return the source file of any cache. Unlike `source_from_cache`, accept the names that pytest uses."""
    folder, _, name = cache.rpartition(f"/{CACHE_DIRECTORY}/")
    module, _, _ = name.partition(".")
    return f"{folder}/{module}.py"


def _compile(source: str, target: str) -> None:
    py_compile.compile(source, target, doraise=True, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)


def _starts_with(path: str, header: bytes) -> bool:
    with suppress(OSError), Path(path).open("rb", buffering=0) as file:
        return file.read(len(header)) == header
    return False
