"""Inode numbers of a program's files. Real numbers depend on the file system, and so does whether it uses a number again."""

import os
import stat
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final
from zlib import crc32

_stat = os.stat


class Inodes:
    """Numbers each file by the name under which the program first sees it. So a file keeps its number when the program restarts."""

    def __init__(self) -> None:
        self._numbers: dict[tuple[int, int], int] = {}
        self._deleted: dict[tuple[int, int], int] = {}
        """The numbers of files that have no name. They may still be open."""
        self._uses: Counter[str] = Counter()

    def known_number(self, status: os.stat_result) -> int | None:
        """Return the number of the file with this real status, or None if it has none yet."""
        return (self._numbers if status.st_nlink else self._deleted).get((status.st_dev, status.st_ino))

    def assign(self, status: os.stat_result, name: str) -> int:
        """Give a number to the file with this real status. The name must be the same on each machine."""
        self._uses[name] += 1
        number = self._uses[name] << 32 | crc32(os.fsencode(name))
        (self._numbers if status.st_nlink else self._deleted)[status.st_dev, status.st_ino] = number
        return number

    @contextmanager
    def removing(self, path: Any, dir_fd: int | None) -> Iterator[None]:
        """Forget the number of a file if the block removes its last name."""
        before = _real_status(path, dir_fd)
        yield
        if before is not None and (before.st_nlink == 1 or stat.S_ISDIR(before.st_mode)):
            key, after = (before.st_dev, before.st_ino), _real_status(path, dir_fd)
            self._deleted.pop(key, None)
            if key in self._numbers and (after is None or after.st_ino != before.st_ino):
                self._deleted[key] = self._numbers.pop(key)


def _real_status(path: Any, dir_fd: int | None) -> os.stat_result | None:
    with suppress(OSError):
        return _stat(path, dir_fd=dir_fd, follow_symlinks=False)
    return None


INODES: Final = Inodes()
