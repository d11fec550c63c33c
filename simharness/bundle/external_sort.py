"""Sorts event lines into bundle order, in bounded memory (§9.6).

Lines are buffered in memory. When the buffer is full, it is sorted and its older half is written to the file. A late line costs
nothing extra if it belongs after the written part. A line that belongs before the written part goes to sorted runs on disk.
`finish` merges these runs in one pass, if there are any.
"""

import hashlib
from array import array
from bisect import bisect_left
from collections.abc import Iterator
from heapq import merge
from itertools import chain
from operator import itemgetter
from pathlib import Path
from struct import Struct
from typing import Final

DEFAULT_LIMIT: Final = 65_536
"""The most lines that are buffered in memory."""
_KEY: Final = Struct("=QQ")

Keyed = tuple[int, int, bytes]
"""Virtual time, sequence, line."""

_key: Final = itemgetter(0, 1)
_line: Final = itemgetter(2)


class _SortedFile:
    """A file of sorted lines. A second file has their keys."""

    def __init__(self, path: Path, keys: Path) -> None:
        self._paths = path, keys
        self._file, self._keys = path.open("wb"), keys.open("wb")

    def write(self, block: list[Keyed]) -> None:
        self._file.write(b"".join(map(_line, block)))
        self._keys.write(array("Q", chain.from_iterable(map(_key, block))).tobytes())

    def close(self) -> None:
        self._file.close()
        self._keys.close()

    def read(self) -> Iterator[Keyed]:
        path, key_path = self._paths
        with path.open("rb") as file, key_path.open("rb") as keys:
            for line in file:
                at_ns, sequence = _KEY.unpack(keys.read(_KEY.size))
                yield at_ns, sequence, line


class LineFile:
    """A file of lines that arrive in any order."""

    def __init__(self, path: Path, scratch: Path, limit: int = DEFAULT_LIMIT) -> None:
        assert limit >= 2  # noqa: PLR2004  # one line pending, one late
        self._path, self._scratch, self._half = path, scratch, limit >> 1
        self._pending: list[Keyed] = []
        self._late: list[Keyed] = []
        self._runs: list[_SortedFile] = []
        self._written = (-1, -1)
        self._file = _SortedFile(path, scratch.joinpath("keys"))

    def add(self, at_ns: int, sequence: int, line: bytes) -> None:
        """Add one line."""
        pending = self._pending
        pending.append((at_ns, sequence, line))
        if len(pending) >= self._half:
            self._flush((self._half + 1) >> 1)

    def finish(self) -> str:
        """Complete the file and return its SHA-256 in hex."""
        self._flush(len(self._pending))
        self.close()
        if self._late or self._runs:
            merged = self._scratch.joinpath("merged")
            with merged.open("wb") as out:
                runs = [run.read() for run in (self._file, *self._runs)]
                out.writelines(line for _, _, line in merge(sorted(self._late), *runs))
            merged.replace(self._path)
        with self._path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    @property
    def latest_ns(self) -> int:
        """The time of the latest line so far; 0 before the first."""
        return max(0, self._written[0], *(at_ns for at_ns, _, _ in self._pending))

    def close(self) -> None:
        """Close the open files."""
        self._file.close()

    def _flush(self, count: int) -> None:
        """Write the `count` oldest buffered lines. Lines that belong before the written part go to the late runs."""
        pending = self._pending
        pending.sort()
        first = bisect_left(pending, self._written, key=_key)
        if first:
            self._late += pending[:first]
            if len(self._late) >= self._half:
                self._spill()
        block = pending[first : max(first, count)]
        self._pending = pending[max(first, count) :]
        if block:
            self._file.write(block)
            self._written = _key(block[-1])

    def _spill(self) -> None:
        number = len(self._runs)
        run = _SortedFile(self._scratch.joinpath(f"run-{number}"), self._scratch.joinpath(f"keys-{number}"))
        run.write(sorted(self._late))
        run.close()
        self._runs.append(run)
        self._late = []
