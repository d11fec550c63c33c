"""Digests of the contents of real files. A file is read again only after it has changed."""

import hashlib
from functools import lru_cache
from pathlib import Path


def file_digest(path: str) -> str:
    """Return the SHA-256 of a file. It is empty for a directory or a broken link."""
    if not Path(path).is_file():
        return ""
    status = Path(path).stat()
    return digest_of_version(path, status.st_size, status.st_ctime_ns)


@lru_cache(maxsize=16_384)
def digest_of_version(path: str, *_version: int) -> str:
    """Return the SHA-256 of a regular file. `_version`, its size and ctime, only serves as part of the cache key."""
    with Path(path).open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
