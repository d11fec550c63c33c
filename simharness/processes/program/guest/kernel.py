"""The simulated kernel of a program's machine: descriptors, their readiness, and pipes.

Simulated descriptors have numbers that no real descriptor of the process can have, so both kinds can be used together.
"""

import _socket as real
import errno
import heapq
from contextlib import suppress
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.net.open_file import FAILED, HUNG_UP, READABLE, WRITABLE, OpenFile
from simharness.processes.net.socket_faults import SocketFaults
from simharness.processes.net.stack import Stack
from simharness.processes.net.stream import Endpoint  # noqa: TC001  # loaded anyway
from simharness.processes.program.guest.blocking import block, let_others_run, now_ns, wake

FIRST_DESCRIPTOR: Final = 10_000

_ALWAYS_REPORTED: Final = FAILED | HUNG_UP
_PIPE_CAPACITY: Final = 65_536


def wait_for(file: OpenFile, events: int, timeout_ns: int | None) -> None:
    """Wait until the file is ready for one of `events`, or has failed. A timeout of 0 does not wait.

    Without a timeout, the mode and the options of the file decide how long.

    Raises:
        BlockingIOError: If it is not ready, and the timeout is 0 or that of the file.
        TimeoutError: If it was not ready in time.
    """

    def is_ready() -> bool:
        return bool(file.readiness() & (events | _ALWAYS_REPORTED))

    if is_ready():
        return
    if timeout_ns == 0 or (timeout_ns is None and not file.is_blocking):
        let_others_run()
        if is_ready():
            return
        raise failure(errno.EAGAIN)
    limit_ns = timeout_ns or file.timeouts_ns.get(events)
    if not block(is_ready, now_ns() + limit_ns if limit_ns else None):
        raise TimeoutError("timed out") if timeout_ns else failure(errno.EAGAIN)


def wait_and_write(file: OpenFile, data: memoryview, timeout_ns: int | None) -> int:
    """Wait and write, as one system call does. A blocking call takes all data, unless an error stops it halfway."""
    wait_for(file, WRITABLE, timeout_ns)
    count = file.write(data)
    with suppress(BlockingIOError):
        while count < len(data) and timeout_ns is None and file.is_blocking:
            wait_for(file, WRITABLE, None)
            if file.readiness() & FAILED:  # the next call reports it
                break
            count += file.write(data[count:])
    return count


class Pipe:
    """Bytes on their way from one open file to another."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.has_reader = self.has_writer = True
        self.capacity = _PIPE_CAPACITY
        self.reads = self.writes = 0

    def reader_flags(self) -> int:
        """Return the readiness flags of the reading end."""
        return (READABLE if self.data else 0) | (0 if self.has_writer else HUNG_UP)

    def writer_flags(self) -> int:
        """Return the readiness flags of the writing end."""
        return (WRITABLE if len(self.data) < self.capacity else 0) | (0 if self.has_reader else FAILED)

    def read(self, size: int) -> bytes:
        """Return and remove up to `size` bytes."""
        data = bytes(self.data[:size])
        del self.data[:size]
        self.reads += 1
        wake()
        return data

    def write(self, data: memoryview) -> int:
        """Write as much as fits, and return how much.

        Raises:
            BrokenPipeError: If the reading end is closed.
        """
        if not self.has_reader:
            raise failure(errno.EPIPE)
        taken = data[: max(self.capacity - len(self.data), 0)]
        self.writes += 1
        self.data += taken
        wake()
        return len(taken)


class PipeEnd(OpenFile):
    """One end of a pipe, or of a pair of connected sockets. Such a pair consists of two pipes."""

    def __init__(self, source: Pipe | None, target: Pipe | None) -> None:
        super().__init__()
        self.source, self.target = source, target

    def apply_options(self) -> None:
        """Set the size of the buffer. In the Unix domain, only that of the sender counts."""
        if self.target is not None:
            self.target.capacity = int(self.options.get("SO_SNDBUF", _PIPE_CAPACITY))

    def option(self, name: str) -> int | bytes:
        """Return the value of an option of a pair of sockets."""
        return {"SO_TYPE": int(real.SOCK_STREAM), "SO_DOMAIN": int(real.AF_UNIX)}.get(name, super().option(name))

    def progress(self) -> tuple[int, int]:
        """Return how often the other end has written and read."""
        return self.source.writes if self.source else 0, self.target.reads if self.target else 0

    def readiness(self) -> int:
        """Return the readiness flags of this end."""
        reading = 0 if self.source is None else self.source.reader_flags()
        return reading | (0 if self.target is None else self.target.writer_flags())

    def read(self, size: int) -> bytes:
        """Return received bytes. An empty result means that the other end is closed."""
        if self.source is None:
            raise failure(errno.EBADF)
        return self.source.read(size)

    def write(self, data: memoryview) -> int:
        """Send bytes."""
        if self.target is None:
            raise failure(errno.EBADF)
        return self.target.write(data)

    def finish(self) -> None:
        """Close the writing direction."""
        if self.target is not None:
            self.target.has_writer = False
            wake()

    def close(self) -> None:
        """Close both directions."""
        if self.source is not None:
            self.source.has_reader = False
        self.finish()


class Kernel:
    """The simulated descriptors of the process, and its network."""

    def __init__(self) -> None:
        self.stack = Stack("localhost", ["localhost"])
        self.socket_faults = SocketFaults(lambda *_, **__: None)
        self.is_installed = False
        self.unix_ports: dict[str, Endpoint] = {}
        """Address of each listening Unix domain socket, by path."""
        self._files: dict[int, OpenFile] = {}
        self._free: list[int] = []
        self.arrival_order: dict[int, int] = {}
        """The rank of each descriptor that was readable before the last packet of this turn."""

    def note_arrivals(self) -> None:
        """Rank the descriptors that have become readable."""
        for descriptor, file in self._files.items():
            if file.readiness() & READABLE:
                self.arrival_order.setdefault(descriptor, len(self.arrival_order))

    def open(self, file: OpenFile) -> int:
        """Return a new descriptor: the lowest free one, as on a real system."""
        descriptor = heapq.heappop(self._free) if self._free else FIRST_DESCRIPTOR + len(self._files)
        self._files[descriptor] = file
        file.references += 1
        return descriptor

    def replace(self, descriptor: int, file: OpenFile) -> None:
        """Make a simulated descriptor refer to another file (`os.dup2`). The descriptor is open, or was open before.

        Raises:
            OSError: EBADF, if there was no such descriptor.
        """
        file.references += 1
        if descriptor in self._files:
            self.close(descriptor)
        if descriptor not in self._free:
            file.references -= 1
            raise failure(errno.EBADF)
        self._free.remove(descriptor)
        heapq.heapify(self._free)
        self._files[descriptor] = file

    def is_simulated(self, descriptor: int) -> bool:
        """Return whether a number belongs to a simulated descriptor, open or closed."""
        return descriptor >= FIRST_DESCRIPTOR

    def find(self, descriptor: int) -> OpenFile | None:
        """Return the file of a simulated descriptor, or None for a real descriptor.

        Raises:
            OSError: EBADF, if the simulated descriptor is not open.
        """
        file = self._files.get(descriptor)
        if file is None and descriptor >= FIRST_DESCRIPTOR:
            raise failure(errno.EBADF)
        return file

    def close(self, descriptor: int) -> None:
        """Close a simulated descriptor.

        Raises:
            OSError: EBADF, if it is not open.
        """
        file = self._files.pop(descriptor, None)
        if file is None:
            raise failure(errno.EBADF)
        heapq.heappush(self._free, descriptor)
        file.references -= 1
        if not file.references:
            file.close()
            wake()


KERNEL: Final = Kernel()
"""The kernel of this process. Each process is one machine."""
