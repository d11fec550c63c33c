"""Store the contents of files and shared memory for a snapshot.

The contents go to a temporary file rather than the heap, because the tracer forks for every run
that starts from the snapshot, and a larger heap makes `fork` slower. Data is split into chunks at
multiples of `CHUNK_BYTES`. Chunks that hold only zeros are not stored.
"""

import errno
import os
import stat
import tempfile
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

CHUNK_BYTES: Final = 1 << 16
_ZEROS: Final = bytes(CHUNK_BYTES)


class Store:
    """An append-only temporary file, which disappears when the last process closes it."""

    def __init__(self, directory: str) -> None:
        self.file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115  # see `close`
        self._end = 0

    def add(self, size: int, chunks: Iterable[tuple[int, bytes]]) -> "Content":
        """Save `size` bytes, given as (offset, chunk) pairs. Omitted chunks read as zeros."""
        positions = {}
        for offset, chunk in chunks:
            if not _ZEROS.startswith(chunk):
                positions[offset] = self._end
                _write(self.file.fileno(), chunk, self._end)
                self._end += len(chunk)
        return Content(self, size, positions)

    def add_file(self, path: str) -> "Content":
        """Save the content of a file."""
        descriptor = open_despite_mode(path, os.O_RDONLY)
        try:
            size = os.fstat(descriptor).st_size
            chunks = ((offset, os.pread(descriptor, CHUNK_BYTES, offset)) for offset in _chunks_with_data(descriptor))
            return self.add(size, chunks)
        finally:
            os.close(descriptor)

    def close(self) -> None:
        """Close the file in this process."""
        self.file.close()


class Content(NamedTuple):
    """The saved bytes of one file or memory region."""

    store: Store
    size: int
    positions: dict[int, int]
    """Maps the offset of each non-zero chunk to its position in the store."""

    def chunk(self, offset: int) -> bytes:
        """Return the chunk at `offset`, which must be a multiple of `CHUNK_BYTES`."""
        length = min(CHUNK_BYTES, self.size - offset)
        if offset not in self.positions:
            return _ZEROS[:length]
        return os.pread(self.store.file.fileno(), length, self.positions[offset])

    def write_to(self, path: str) -> None:
        """Overwrite an existing file with this content.

        Only chunks that differ are written, because a run usually changes little of a large file.
        """
        descriptor = open_despite_mode(path, os.O_RDWR)
        try:
            os.ftruncate(descriptor, self.size)
            allocated_offsets = dict.fromkeys(_chunks_with_data(descriptor))
            for offset in allocated_offsets | self.positions:
                chunk = self.chunk(offset)
                if offset not in allocated_offsets or chunk != os.pread(descriptor, len(chunk), offset):
                    _write(descriptor, chunk, offset)
        finally:
            os.close(descriptor)


def _write(descriptor: int, data: bytes, offset: int) -> None:
    if os.pwrite(descriptor, data, offset) < len(data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _chunks_with_data(descriptor: int) -> Iterator[int]:
    """Yield the offset of each chunk that is not a hole. Database files are often large and sparse."""
    offset = 0
    while True:
        try:
            start = os.lseek(descriptor, offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # no more data
                return
            raise
        offsets = range(start - start % CHUNK_BYTES, os.lseek(descriptor, start, os.SEEK_HOLE), CHUNK_BYTES)
        yield from offsets
        offset = offsets[-1] + CHUNK_BYTES


def open_despite_mode(path: str, flags: int) -> int:
    """Open a file, granting its owner access temporarily if necessary.

    A program under test may hold a file open after it has removed its own permissions.
    """
    try:
        return os.open(path, flags)
    except PermissionError:
        mode = stat.S_IMODE(os.stat(path).st_mode)
    os.chmod(path, mode | stat.S_IRUSR | stat.S_IWUSR)
    try:
        return os.open(path, flags)
    finally:
        os.chmod(path, mode)
