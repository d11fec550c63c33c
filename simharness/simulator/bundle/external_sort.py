"""Sorts event lines into bundle order, in bounded memory (§9.6).

Lines are kept sorted in a buffer. When the buffer is full, its older half is written to the file. A late line costs
little if it belongs after the written part. A line that belongs before the written part goes to sorted runs on disk.
`finish` merges these runs in one pass, if there are any.
"""

import hashlib
import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, islice
from operator import itemgetter
from pathlib import Path
from typing import Final

DEFAULT_LIMIT: Final = 65_536
"""The most lines that are buffered in memory."""
_BLOCK: Final = 1_024
"""The lines that are written or read at once. They fit into the processor's cache."""
_KEY_BYTES: Final = 16

Keyed = tuple[int, int, bytes]
"""Virtual time, sequence, line."""


class _Block:
    """Sorted lines. Their keys are in a separate list, because a tuple for each line would cost as much as its encoding."""

    def __init__(self, keys: list[int], lines: list[bytes]) -> None:
        self.keys = keys
        """Time and sequence of the first line, then those of the second, and so on."""
        self.lines = lines

    def key(self, index: int) -> tuple[int, int]:
        return self.keys[2 * index], self.keys[2 * index + 1]

    def insert(self, at_ns: int, sequence: int, line: bytes) -> None:
        index = bisect_left(range(len(self.lines)), (at_ns, sequence), key=self.key)
        self.keys[2 * index : 2 * index] = at_ns, sequence
        self.lines.insert(index, line)


class _SortedFile:
    """A file of sorted lines. A second file has their keys."""

    def __init__(self, path: Path, keys: Path) -> None:
        self._paths = path, keys
        self._file, self._keys = path.open("wb"), keys.open("wb")

    def write(self, block: _Block) -> None:
        self._file.write(b"".join(block.lines))
        self._keys.write(struct.pack(f"{len(block.keys)}Q", *block.keys))

    def close(self) -> None:
        self._file.close()
        self._keys.close()

    def read(self) -> Iterator[Keyed]:
        return chain.from_iterable(self._blocks())

    def _blocks(self) -> Iterator[Iterable[Keyed]]:
        path, key_path = self._paths
        with path.open("rb") as file, key_path.open("rb") as key_file:
            while keys := array("Q", key_file.read(_BLOCK * _KEY_BYTES)):
                yield zip(keys[::2], keys[1::2], islice(file, _BLOCK), strict=True)


class LineFile:
    """A file of lines that arrive in any order."""

    def __init__(self, path: Path, scratch: Path, limit: int = DEFAULT_LIMIT) -> None:
        assert limit >= 2  # noqa: PLR2004  # one line pending, one late
        self._path, self._scratch, self._most_late = path, scratch, limit >> 1
        self._most_pending = min(limit >> 1, _BLOCK)
        self._pending = _Block([], [])
        self._late: list[Keyed] = []
        self._runs: list[_SortedFile] = []
        self._written = (-1, -1)
        self.latest_ns = 0
        """The time of the latest line so far; 0 before the first."""
        self._latest_sequence = -1
        self._file = _SortedFile(path, scratch.joinpath("keys"))

    def add(self, at_ns: int, sequence: int, line: bytes) -> None:
        """Add one line."""
        pending = self._pending
        if at_ns > self.latest_ns or (at_ns == self.latest_ns and sequence > self._latest_sequence):
            self.latest_ns, self._latest_sequence = at_ns, sequence
            pending.keys.append(at_ns)
            pending.keys.append(sequence)
            pending.lines.append(line)
        elif (at_ns, sequence) > self._written:
            pending.insert(at_ns, sequence, line)
        else:
            self._add_late((at_ns, sequence, line))
        if len(pending.lines) >= self._most_pending:
            self._flush((self._most_pending + 1) >> 1)

    def finish(self) -> str:
        """Complete the file and return its SHA-256 in hex."""
        self._file.write(self._pending)
        self.close()
        if self._late or self._runs:
            merged = self._scratch.joinpath("merged")
            with merged.open("wb") as out:
                late = merge(sorted(self._late), *[run.read() for run in self._runs])
                out.writelines(map(itemgetter(2), merge(self._file.read(), late)))
            merged.replace(self._path)
        with self._path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    def close(self) -> None:
        """Close the open files."""
        self._file.close()

    def _flush(self, count: int) -> None:
        """Write the `count` oldest buffered lines."""
        keys, lines = self._pending.keys, self._pending.lines
        self._file.write(_Block(keys[: 2 * count], lines[:count]))
        self._written = self._pending.key(count - 1)
        self._pending = _Block(keys[2 * count :], lines[count:])

    def _add_late(self, keyed: Keyed) -> None:
        self._late.append(keyed)
        if len(self._late) < self._most_late:
            return
        number, late = len(self._runs), sorted(self._late)
        run = _SortedFile(self._scratch.joinpath(f"run-{number}"), self._scratch.joinpath(f"keys-{number}"))
        run.write(_Block([part for entry in late for part in entry[:2]], [entry[2] for entry in late]))
        run.close()
        self._runs.append(run)
        self._late = []
