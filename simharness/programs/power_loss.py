"""Simulates power loss for real files. Each `fsync` copies the file, and a power loss restores the copy.

File names are durable immediately, as on a journalling file system. SQLite syncs its files in C code, where this module cannot see
it, so its files lose nothing.
"""

import os
import sys
from pathlib import Path
from typing import Final

_SQLITE: Final = b"SQLite format 3\0"
_SQLITE_SUFFIXES: Final = ("-journal", "-wal", "-shm")
_ALWAYS: Final = ".always"
_CHUNK: Final = 1 << 20
_MAC_GETPATH: Final = 50
_open, _close, _read, _write, _link, _fstat = os.open, os.close, os.read, os.write, os.link, os.fstat


def keep_synced(descriptor: int, copies: str) -> None:
    """Copy the content of an open file to the directory `copies`.

    The copy is named after the file's inode number, so it is still found after the file is renamed. A hard link to the file
    prevents the system from reusing the number.
    """
    inode = _fstat(descriptor).st_ino
    path = path_of(descriptor)
    if not path.startswith(f"{copies.rpartition('/')[0]}/"):  # a real file loses nothing
        return
    if not os.path.lexists(f"{copies}/{inode}.file"):
        _link(path, f"{copies}/{inode}.file")
    source = _open(path, os.O_RDONLY)
    target = _open(f"{copies}/{inode}", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        while data := _read(source, _CHUNK):
            _write(target, data)
    finally:
        _close(source)
        _close(target)


def keep_always(descriptor: int, copies: str) -> None:
    """Let a file lose nothing from now on, because each write to it is synced (`O_SYNC`)."""
    keep_synced(descriptor, copies)
    _close(_open(f"{copies}/{_fstat(descriptor).st_ino}{_ALWAYS}", os.O_CREAT, 0o600))


def path_of(descriptor: int) -> str:
    """Return the path of an open file."""
    if sys.platform == "darwin":
        import fcntl  # noqa: PLC0415  # Linux has no use for it

        return fcntl.fcntl(descriptor, _MAC_GETPATH, bytes(1024)).rstrip(b"\0").decode()
    return os.readlink(f"/proc/self/fd/{descriptor}")  # noqa: PTH115  # the path stays a text


def lose_power(directory: Path, copies: Path) -> None:
    """Restore each file below `directory` to its last `fsync`. A file that was never synced becomes empty."""
    for path in sorted(directory.rglob("*")):
        if path.is_file() and not path.is_symlink() and not _is_sqlite(path):
            status = path.stat()
            copy = copies / str(status.st_ino)
            if copy.with_suffix(_ALWAYS).exists():
                continue
            path.write_bytes(copy.read_bytes() if copy.exists() else b"")
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def _is_sqlite(path: Path) -> bool:
    with path.open("rb") as file:
        return path.name.endswith(_SQLITE_SUFFIXES) or file.read(len(_SQLITE)) == _SQLITE
