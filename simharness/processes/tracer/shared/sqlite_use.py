"""Record which SQLite databases a peer has used, and which of them it has written.

Before SQLite reads a database, it locks one byte at a fixed offset of the file. That lock identifies
a database in any language, also if the file is empty, open read-only, or closed again at once.
"""

import re
from typing import Final

PENDING_BYTE: Final = 0x4000_0000
"""The offset of that lock. It is part of SQLite's file format."""
WRITE_CALLS: Final = ("write", "pwrite64")
"""The system calls with which SQLite writes pages."""
_SIDE_FILE: Final = re.compile(r"(.*)-(?:journal|wal|shm)")
"""A file that SQLite keeps beside a database. The group is the database."""


class SqliteUse:
    """The databases that one peer has used in one run, across its restarts. Paths are those that guests see."""

    def __init__(self) -> None:
        self.is_written: dict[str, bool] = {}
        """Has an entry for each database that the peer has used."""

    def note_lock(self, path: str) -> None:
        """Note a lock on the `PENDING_BYTE` of a file."""
        self.is_written.setdefault(path, False)

    def note_write(self, path: str) -> None:
        """Note a write to any file. Only a database and its write-ahead log count."""
        database = path.removesuffix("-wal")
        if database in self.is_written:
            self.is_written[database] = True

    def is_own_change(self, kind: str, path: str) -> bool:
        """Tell whether SQLite itself makes a file change. Only the application renames or removes a database."""
        if path in self.is_written:
            return kind not in ("rename", "unlink")
        side_file = _SIDE_FILE.fullmatch(path)
        return side_file is not None and side_file[1] in self.is_written
