"""Gives Python guests the bytecode of each module that is not on their disk, whether a cache of it exists or not.

Compiling makes other calls than loading, and leaves another heap. So the digest of a run would depend on the caches.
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

CACHE_DIRECTORY: Final = "__pycache__"
SUFFIX: Final = f".{sys.implementation.cache_tag}.pyc"
_PACKAGES: Final = re.compile(r"/(site|dist)-packages/")
_WORD: Final = 0xFFFF_FFFF


def replacement_for(cache: str, directory: str) -> str | None:
    """Return a file in `directory` with the bytecode that a missing or stale cache should have. None if it needs none."""
    with suppress(OSError, ValueError, py_compile.PyCompileError), warnings.catch_warnings(action="ignore"):
        source = importlib.util.source_from_cache(cache)
        status = Path(source).stat()
        header = importlib.util.MAGIC_NUMBER + struct.pack(
            "<3I", 0, int(status.st_mtime) & _WORD, status.st_size & _WORD
        )
        if _starts_with(cache, header):
            return None
        if _PACKAGES.search(source) and not (sys.dont_write_bytecode or os.path.lexists(cache)):
            # Some installers compile nothing. Write the cache as a real start would, or each new process compiles it all again.
            with suppress(OSError):
                _compile(source, cache)
                return None
        own = directory + hashlib.sha256(os.fsencode(f"{source} {status.st_ctime_ns}")).hexdigest()
        if not _starts_with(own, header):
            _compile(source, own)
        return own
    return None  # the guest reports what is wrong with the source


def _compile(source: str, target: str) -> None:
    py_compile.compile(source, target, doraise=True, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)


def _starts_with(path: str, header: bytes) -> bool:
    with suppress(OSError), Path(path).open("rb", buffering=0) as file:
        return file.read(len(header)) == header
    return False
