"""Keeps the contents of files and of shared memory outside the tracer's heap, whose page tables each branch has to copy."""

import errno
import os
import stat
import tempfile
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

CHUNK_BYTES: Final = 1 << 16
_ZEROS: Final = bytes(CHUNK_BYTES)


class Store:
    """A file without a name in a directory. It goes away with the last process that has it open."""

    def __init__(self, directory: str) -> None:
        self.file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115  # see `close`
        self._end = 0

    def add(self, size: int, chunks: Iterable[tuple[int, bytes]]) -> "Content":
        """Save a content from its chunks, each with its offset. A missing chunk holds zeros."""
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
            return self.add(size, ((at, os.pread(descriptor, CHUNK_BYTES, at)) for at in _chunks_with_data(descriptor)))
        finally:
            os.close(descriptor)

    def close(self) -> None:
        """Close the file in this process."""
        self.file.close()


class Content(NamedTuple):
    """Saved bytes."""

    store: Store
    size: int
    positions: dict[int, int]
    """Where the store has each chunk that is not all zeros, by its offset."""

    def chunk(self, offset: int) -> bytes:
        """Return the chunk at an offset."""
        length = min(CHUNK_BYTES, self.size - offset)
        if offset not in self.positions:
            return _ZEROS[:length]
        return os.pread(self.store.file.fileno(), length, self.positions[offset])

    def write_to(self, path: str) -> None:
        """Give a file this content. Only chunks that differ are written, because a run changes little of a large file."""
        descriptor = open_despite_mode(path, os.O_RDWR)
        try:
            os.ftruncate(descriptor, self.size)
            present = dict.fromkeys(_chunks_with_data(descriptor))
            for offset in present | self.positions:
                chunk = self.chunk(offset)
                if offset not in present or chunk != os.pread(descriptor, len(chunk), offset):
                    _write(descriptor, chunk, offset)
        finally:
            os.close(descriptor)


def _write(descriptor: int, data: bytes, offset: int) -> None:
    if os.pwrite(descriptor, data, offset) < len(data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _chunks_with_data(descriptor: int) -> Iterator[int]:
    """Yield the offsets of the chunks that are not holes. Databases allocate large files, and write little of them."""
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
    """Open a file. A guest may have opened it before it has taken away its own permissions."""
    try:
        return os.open(path, flags)
    except PermissionError:
        mode = stat.S_IMODE(os.stat(path).st_mode)
    os.chmod(path, mode | stat.S_IRUSR | stat.S_IWUSR)
    try:
        return os.open(path, flags)
    finally:
        os.chmod(path, mode)
