"""Write event lines to a file in sorted order, using bounded memory (§9.6).

The sort key is `(virtual time, sequence number)`. `BundleWriter` supplies lines that are almost in
order, so a small sorted buffer is usually enough. When it fills up, its older half goes to the file.

A line is *late* if it belongs before a line that was already written. Late lines are collected
separately, spilled to sorted scratch files, and merged into the file at the end.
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
"""The maximum number of lines in memory."""
_BLOCK_LINES: Final = 1_024
"""The number of lines to read or write at once, small enough for the CPU cache."""
_KEY_BYTES: Final = 16  # two unsigned 64-bit integers

_KeyedLine = tuple[int, int, bytes]
"""Virtual time, sequence, line."""


class _Block:
    """Sorted lines. Their keys are in a separate list, because a tuple for each line would cost as much as its encoding."""

    def __init__(self, keys: list[int], lines: list[bytes]) -> None:
        self.keys = keys
        """Two integers per line: `[time 0, sequence 0, time 1, sequence 1, ...]`."""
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
        self._file = path.open("wb")
        self._key_file = keys.open("wb")

    def write(self, block: _Block) -> None:
        self._file.write(b"".join(block.lines))
        self._key_file.write(struct.pack(f"{len(block.keys)}Q", *block.keys))

    def close(self) -> None:
        self._file.close()
        self._key_file.close()

    def read(self) -> Iterator[_KeyedLine]:
        return chain.from_iterable(self._blocks())

    def _blocks(self) -> Iterator[Iterable[_KeyedLine]]:
        path, key_path = self._paths
        with path.open("rb") as file, key_path.open("rb") as key_file:
            while keys := array("Q", key_file.read(_BLOCK_LINES * _KEY_BYTES)):
                yield zip(keys[::2], keys[1::2], islice(file, _BLOCK_LINES), strict=True)


class LineFile:
    """A sorted file of lines that arrive in any order.

    Call `add` for each line, and then `finish`, or `close` to give up. The caller owns the `scratch`
    directory and removes it afterwards. `limit` is the maximum number of lines in memory.
    """

    def __init__(self, path: Path, scratch: Path, limit: int = DEFAULT_LIMIT) -> None:
        assert limit >= 2  # noqa: PLR2004  # one line pending, one late
        self._path = path
        self._scratch = scratch
        self._max_late = limit >> 1
        self._max_pending = min(limit >> 1, _BLOCK_LINES)
        self._pending = _Block([], [])
        """The sorted buffer. All its keys are greater than `_last_written_key`."""
        self._late: list[_KeyedLine] = []
        """The late lines that have not been spilled yet, unsorted."""
        self._spill_files: list[_SortedFile] = []
        self._last_written_key = (-1, -1)
        self.latest_ns = 0
        """The time of the latest line so far; 0 before the first."""
        self._latest_sequence = -1
        self._file = _SortedFile(path, scratch.joinpath("keys"))

    def add(self, at_ns: int, sequence: int, line: bytes) -> None:
        """Add one line."""
        pending = self._pending
        if at_ns > self.latest_ns or (at_ns == self.latest_ns and sequence > self._latest_sequence):
            self.latest_ns = at_ns
            self._latest_sequence = sequence
            pending.keys.append(at_ns)
            pending.keys.append(sequence)
            pending.lines.append(line)
        elif (at_ns, sequence) > self._last_written_key:
            pending.insert(at_ns, sequence, line)
        else:
            self._add_late((at_ns, sequence, line))
        if len(pending.lines) >= self._max_pending:
            self._flush((self._max_pending + 1) >> 1)

    def finish(self) -> str:
        """Complete the file and return its SHA-256 in hex."""
        self._file.write(self._pending)
        self.close()
        if self._late or self._spill_files:
            merged = self._scratch.joinpath("merged")
            with merged.open("wb") as out:
                late = merge(sorted(self._late), *[spill.read() for spill in self._spill_files])
                out.writelines(map(itemgetter(2), merge(self._file.read(), late)))
            merged.replace(self._path)
        with self._path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    def close(self) -> None:
        """Close the open files."""
        self._file.close()

    def _flush(self, count: int) -> None:
        """Write the `count` oldest buffered lines."""
        keys = self._pending.keys
        lines = self._pending.lines
        self._file.write(_Block(keys[: 2 * count], lines[:count]))
        self._last_written_key = self._pending.key(count - 1)
        self._pending = _Block(keys[2 * count :], lines[count:])

    def _add_late(self, keyed: _KeyedLine) -> None:
        self._late.append(keyed)
        if len(self._late) < self._max_late:
            return
        block = _Block([], [])
        for at_ns, sequence, line in sorted(self._late):
            block.keys += (at_ns, sequence)
            block.lines.append(line)
        number = len(self._spill_files)
        spill = _SortedFile(self._scratch.joinpath(f"run-{number}"), self._scratch.joinpath(f"keys-{number}"))
        spill.write(block)
        spill.close()
        self._spill_files.append(spill)
        self._late = []
