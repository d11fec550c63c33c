"""A program's simulated kernel: the descriptor table, pipes, and waiting for I/O.

The replacements for sockets, `select` and `os.read` build on this module. An `OpenFile` never blocks;
it only reports its `readiness()` as poll flags, and `wait_for` adds the blocking. Simulated
descriptors start at `FIRST_DESCRIPTOR`, far above the real ones, so a number shows which kind it is.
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
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.sdk_output import SdkOutput

FIRST_DESCRIPTOR: Final = 10_000

_ALWAYS_REPORTED: Final = FAILED | HUNG_UP
_PIPE_CAPACITY: Final = 65_536


def wait_for(file: OpenFile, events: int, timeout_ns: int | None) -> None:
    """Wait until the file is ready for one of `events`, or has failed or hung up.

    `timeout_ns` is Python's socket timeout. If it is None, the file's blocking mode and its
    SO_RCVTIMEO or SO_SNDTIMEO option apply instead.

    Raises:
        BlockingIOError: If the call must not wait, or the file's own timeout has expired.
        TimeoutError: If a positive `timeout_ns` has expired.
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
    """Write like one system call, and return the count. A blocking write is partial only after an error or SO_SNDTIMEO."""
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
    """A bounded one-way byte buffer. Callers must wait for readiness before they read or write."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.has_reader = True
        self.has_writer = True
        self.capacity = _PIPE_CAPACITY
        # Edge-triggered epoll detects new activity by these operation counts.
        self.reads = 0
        self.writes = 0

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
    """One end of a pipe or socket pair, which reads from `source` and writes to `target`.

    An end of a pipe has only one of the two. An end of a socket pair has both.
    """

    def __init__(self, source: Pipe | None, target: Pipe | None) -> None:
        super().__init__()
        self.source = source
        self.target = target

    def apply_options(self) -> None:
        """Apply SO_SNDBUF. Unix domain sockets ignore the receiver's buffer size."""
        if self.target is not None:
            self.target.capacity = int(self.options.get("SO_SNDBUF", _PIPE_CAPACITY))

    def option(self, name: str) -> int | bytes:
        """Return the value of an option of a pair of sockets."""
        if name == "SO_TYPE":
            return int(real.SOCK_STREAM)
        if name == "SO_DOMAIN":
            return int(real.AF_UNIX)
        return super().option(name)

    def progress(self) -> tuple[int, int]:
        """Return how often the other end has written and read."""
        writes = self.source.writes if self.source else 0
        reads = self.target.reads if self.target else 0
        return writes, reads

    def unread(self) -> int:
        """Return how many bytes are buffered. Both ends of a pipe report the same count."""
        pipe = self.source or self.target
        return 0 if pipe is None else len(pipe.data)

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
    """The process's simulated descriptor table and network stack.

    Every descriptor ever issued is either in `_files` or in the min-heap `_free`, so together they
    form a contiguous range. A file's `references` counts its descriptors, and the file is closed
    when that count reaches zero.
    """

    def __init__(self) -> None:
        # These three are placeholders, which a program replaces when it starts.
        self.stack = Stack("localhost", ["localhost"])
        self.socket_faults = SocketFaults(lambda *_, **__: None)
        self.sdk_output = SdkOutput(EventLog())
        self.is_installed = False
        """Whether `networking.install` has patched the standard library."""
        self.unix_ports: dict[str, Endpoint] = {}
        """The address of each bound Unix domain socket, by path. Closing a socket removes only an abstract name."""
        self._files: dict[int, OpenFile] = {}
        self._free: list[int] = []
        self.arrival_order: dict[int, int] = {}
        """The order in which descriptors became readable, if the engine delivers several packets at once.

        `epoll` reports descriptors in this order, followed by those that have no entry.
        """

    def note_arrivals(self) -> None:
        """Add newly readable descriptors to `arrival_order`. Called between two packets."""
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
        file.references += 1  # first, so that the file stays open if `descriptor` already refers to it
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
