"""Save open file descriptions for a snapshot, and create independent copies of them.

An *open file description* is the kernel object behind a descriptor; it holds the offset, the flags
and any unread data. `fork` shares descriptions, so one run from a snapshot (a *branch*) would
change them for the next. Each branch therefore builds new ones.

`open_files.py` picks a subclass of `Description` for each open file of the programs under test (the
*guests*), and calls its methods in the order given there. Unix sockets, epoll and inotify have
their own modules.
"""

import ctypes
import fcntl
import os
import select
import socket
import stat
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from mmap import PAGESIZE
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from simharness.processes.tracer.abi.c_types import INT, ULONG
from simharness.processes.tracer.abi.fcntl import F_ADD_SEALS, F_GET_SEALS, F_GETPIPE_SZ, F_SETPIPE_SZ
from simharness.processes.tracer.abi.ioctl import FIONREAD
from simharness.processes.tracer.abi.mman import MFD_ALLOW_SEALING
from simharness.processes.tracer.abi.native import O_LARGEFILE
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared.peer_disk import FileKey, PeerDisk, key_of, remove
from simharness.processes.tracer.snapshots.contents import Content, Store, open_despite_mode
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError
from simharness.processes.tracer.threads import Process

# How the links in `/proc/PID/fd` mark a deleted file and a file made by `memfd_create`.
DELETED: Final = " (deleted)"
MEMFD: Final = "/memfd:"

ANY_TRANSFER: Final = select.POLLIN | select.POLLOUT
BYTE: Final = b"."
"""Sent when there must be some data, but its value does not matter."""


class Rebuild(NamedTuple):
    """The state that is shared while a branch rebuilds the files of one machine."""

    disk: PeerDisk
    moved: dict[FileKey, FileKey]
    """Maps the (device, inode) of each original file to the (device, inode) of its copy."""
    temporary: ExitStack
    """Closes the tracer's descriptors, once the guests have theirs."""

    def hold(self, descriptor: int) -> int:
        """Keep a descriptor open until the machine is rebuilt, and return it."""
        self.temporary.callback(os.close, descriptor)
        return descriptor


class FoundFile(NamedTuple):
    """An open file that was found in a guest, before its kind is known."""

    machine: Machine
    process: Process
    """The oldest process that has the file open."""
    descriptor: int
    """The tracer's duplicate of the guest's descriptor."""
    link: str
    """The target of the link in `/proc/PID/fd`: a path, or a string such as `pipe:[123]`."""


def own_path(descriptor: int) -> str:
    """Return a path that reopens one of the tracer's descriptors, even if the file has no name."""
    return f"/proc/self/fd/{descriptor}"


def readiness(descriptor: int, events: int = ANY_TRANSFER) -> int:
    """Poll a descriptor without waiting, and return its events.

    Beware that polling an epoll set changes it: stale items drop off its ready list.
    """
    poll = select.poll()
    poll.register(descriptor, events)
    return dict(poll.poll(0)).get(descriptor, 0)


def queued(descriptor: int, request: int = FIONREAD) -> int:
    """Return the number of unread bytes, or the count that another `ioctl` request reports."""
    return int.from_bytes(fcntl.ioctl(descriptor, request, INT.pack(0)), "little")


@contextmanager
def borrowed(descriptor: int) -> Iterator[socket.socket]:
    """Use a descriptor as a socket, and leave it open."""
    wrapper = socket.socket(fileno=descriptor)
    try:
        yield wrapper
    finally:
        wrapper.detach()


class Description:
    """A saved open file description, which several descriptors and processes may share.

    The methods are called in this order:

    1. The constructor and `relate` inspect the original, and may refuse the snapshot. They must not
       change the file, because the run continues after a refusal.
    2. `release` saves the state that can only be read by destroying it.
    3. `create` builds a copy, once in each branch. `made_ready` may follow.

    Attributes:
        descriptor: The tracer's descriptor of the original in steps 1 and 2, and of the copy after
            `create`.
        status: The original's `fstat` result.
        flags: The original's access mode and status flags.
        info: The text of the original's `/proc/PID/fdinfo` entry.
    """

    can_become_ready = True
    """Whether the file is ready or supports `made_ready`. If not, no epoll set may watch it."""

    def __init__(self, found: FoundFile) -> None:
        self.machine = found.machine
        self.process = found.process
        self.descriptor = found.descriptor
        self.link = found.link
        self.status = os.fstat(self.descriptor)
        self.flags = fcntl.fcntl(self.descriptor, fcntl.F_GETFL)
        self.info = Path(f"/proc/self/fdinfo/{self.descriptor}").read_text("utf-8")

    def field(self, name: str) -> str:
        """Return the value on the `name:` line of the original's fdinfo."""
        _, _, after_name = f"\n{self.info}".partition(f"\n{name}:")
        return after_name.split()[0]

    def refuse(self, reason: str) -> NoReturn:
        """Refuse the snapshot. `reason` completes a sentence whose subject is the process."""
        raise CannotCopyError(f"{self.process.name} of {self.machine.start.peer} {reason}")

    def relate(self, others: "list[Description]") -> None:
        """Find related descriptions. `others` lists all of the machine's, including this one."""

    def release(self, store: Store) -> None:
        """Save the remaining state, and make the original ready if an epoll set may watch it.

        `epolls.py` needs the watched files to be ready in order to read a complete ready list.
        """

    def create(self, rebuild: Rebuild) -> int:
        """Create a copy, and return its descriptor, which must be registered with `rebuild.hold`.

        The caller restores the flags that `fcntl` can set.
        """
        raise NotImplementedError

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Make a copy that is neither readable nor writable readable inside the `with` block."""
        yield


class NamedFile(Description):
    """A file, directory or device that can be reopened by its path."""

    def create(self, rebuild: Rebuild) -> int:
        """Reopen the path at the saved offset."""
        descriptor = rebuild.hold(open_despite_mode(self.link, self.flags & ~os.O_ASYNC))
        return self._restore_offset(descriptor)

    def _restore_offset(self, descriptor: int) -> int:
        if position := int(self.field("pos")):
            os.lseek(descriptor, position, os.SEEK_SET)
        return descriptor


class NamelessFile(NamedFile):
    """A file without a path: deleted, or created with `memfd_create` or O_TMPFILE.

    If the file is open several times, its first description saves and recreates the content, and
    the others reopen that copy through `/proc`.
    """

    _content: Content

    def relate(self, others: list[Description]) -> None:
        """Find the file's first description, and refuse flags that reopening cannot reproduce."""
        self._first = next(other for other in others if key_of(other.status) == key_of(self.status))
        self._seals = fcntl.fcntl(self.descriptor, F_GET_SEALS) if self.link.startswith(MEMFD) else 0
        is_reopened = self._first is not self or self.link.startswith(MEMFD)
        if self.flags & os.O_PATH or (is_reopened and self.flags & (os.O_NOFOLLOW | os.O_TMPFILE)):
            self.refuse("has opened a deleted file in several ways")

    def release(self, store: Store) -> None:
        """Save the content, and whether the file was opened with O_EXCL."""
        if self._first is not self:
            return
        self._content = store.add_file(own_path(self.descriptor))
        self._exclusive_flag = os.O_EXCL
        if self.flags & os.O_TMPFILE == os.O_TMPFILE:
            # Linux does not report O_EXCL, but the flag makes linking the file fail.
            probe = self.machine.disk.root / "linked"
            with suppress(FileNotFoundError):
                # Python follows the link in `/proc` only if it is given a `dir_fd`. The value does
                # not matter, since the path is absolute.
                os.link(own_path(self.descriptor), probe, src_dir_fd=self.descriptor)
                probe.unlink()
                self._exclusive_flag = 0

    def create(self, rebuild: Rebuild) -> int:
        """Create a file with the same link in `/proc`, which decides whether disk faults apply."""
        flags = self.flags & ~os.O_ASYNC
        name = self.link.removesuffix(DELETED)
        if self._first is not self:
            return self._restore_offset(rebuild.hold(open_despite_mode(own_path(self._first.descriptor), flags)))
        if name.startswith(MEMFD):
            memory = rebuild.hold(new_memory_file(name.removeprefix(MEMFD)))
            self._content.write_to(own_path(memory))
            return self._restore_offset(rebuild.hold(os.open(own_path(memory), flags)))
        with _vacant_path(rebuild.disk, Path(name)):
            if flags & os.O_TMPFILE == os.O_TMPFILE:
                descriptor = rebuild.hold(os.open(Path(name).parent, flags | self._exclusive_flag, stat.S_IRWXU))
            else:
                descriptor = rebuild.hold(os.open(name, flags | os.O_CREAT, stat.S_IRWXU))
        self._content.write_to(own_path(descriptor))
        return self._restore_offset(descriptor)

    def seal(self) -> None:
        """Restore a memfd's seals. Call this after mapping the file, which a seal may forbid."""
        if self._seals and self._first is self:
            writable = open_despite_mode(own_path(self.descriptor), os.O_RDWR)
            fcntl.fcntl(writable, F_ADD_SEALS, self._seals)
            os.close(writable)


def new_memory_file(name: str) -> int:
    """Create a memfd. Python builds for old systems lack `os.memfd_create`."""
    text = ctypes.create_string_buffer(os.fsencode(name))
    return system_call("memfd_create", ctypes.addressof(text), MFD_ALLOW_SEALING)


@contextmanager
def _vacant_path(disk: PeerDisk, path: Path) -> Iterator[None]:
    """Provide an empty parent directory for `path`, and delete whatever the block creates there.

    The name of a deleted file may have been reused, or its directory removed. So the real tree is
    moved aside for the duration of the block.
    """
    top_directory = disk.root / path.relative_to(disk.root).parts[0]
    moved_aside = top_directory.rename(tempfile.mkdtemp(dir=disk.root))
    try:
        path.parent.mkdir(parents=True)
        yield
    finally:
        remove(str(top_directory))
        moved_aside.rename(top_directory)


class SavedPipeEnd(Description):
    """One end of a pipe or FIFO. The first of `_ends` saves the data and recreates all ends."""

    def relate(self, others: list[Description]) -> None:
        """Find all ends of the pipe, and record its capacity and hangup state."""
        self._ends = [
            end for end in others if isinstance(end, SavedPipeEnd) and key_of(end.status) == key_of(self.status)
        ]
        if self.flags & os.O_DIRECT:
            self.refuse("has a pipe in packet mode")
        has_writer = any(end.flags & os.O_ACCMODE != os.O_RDONLY for end in self._ends)
        self._awaits_writer = not has_writer and not readiness(self.descriptor) & select.POLLHUP
        """Whether this FIFO has not had a writer yet, in which case it reports no hangup."""
        self._capacity = fcntl.fcntl(self.descriptor, F_GETPIPE_SZ)
        can_receive = self.flags & os.O_ACCMODE == os.O_RDONLY and has_writer
        self.can_become_ready = bool(readiness(self.descriptor)) or can_receive

    def release(self, store: Store) -> None:  # noqa: ARG002  # a pipe is small
        """Drain the pipe, and record how its data was split into pages.

        The split matters because a pipe is full once all its pages are in use, however few bytes
        they hold. Splicing into a probe pipe with room for one page moves one page at a time.
        """
        if self._ends[0] is not self:
            return
        original = open_despite_mode(own_path(self.descriptor), os.O_RDWR)
        probe_reader, probe_writer = os.pipe2(os.O_NONBLOCK)
        fcntl.fcntl(probe_writer, F_SETPIPE_SZ, PAGESIZE)
        self._pages: list[bytes] = []
        self._consumed_bytes = 0
        """How many bytes of the first page were already read."""
        while queued(original):
            length = os.splice(original, probe_writer, PAGESIZE)
            if not self._pages:
                # Once the page is filled to its end, only the consumed bytes are missing from it.
                _fill_page(probe_writer)
                self._consumed_bytes = PAGESIZE - queued(probe_reader)
            self._pages.append(os.read(probe_reader, PAGESIZE)[:length])

        # With one byte and a spare page, the pipe is both readable and writable.
        fcntl.fcntl(original, F_SETPIPE_SZ, max(self._capacity, 2 * PAGESIZE))
        os.write(original, BYTE)
        for descriptor in (original, probe_reader, probe_writer):
            os.close(descriptor)

    def create(self, rebuild: Rebuild) -> int:
        """Recreate the pipe with its data and all its ends, unless the first end already has."""
        if self._ends[0] is not self:
            return self.descriptor
        if self.link.startswith("/"):
            reading = open_despite_mode(self.link, os.O_RDONLY | os.O_NONBLOCK)
            writing = open_despite_mode(self.link, os.O_WRONLY)
        else:
            reading, writing = os.pipe()
        fcntl.fcntl(writing, F_SETPIPE_SZ, self._capacity)
        for index, page in enumerate(self._pages):
            padding = bytes(self._consumed_bytes) if index == 0 else b""
            os.write(writing, padding + page)
        os.read(reading, self._consumed_bytes)
        for end in self._ends:
            if not end.flags & O_LARGEFILE:  # `open` sets this flag, and `pipe` does not
                end.descriptor = rebuild.hold(os.dup(writing if end.flags & os.O_ACCMODE else reading))
            elif not end._awaits_writer:
                end._reopen(rebuild, reading)
        # A reader that was opened while our writer existed would see a hangup when it closes.
        os.close(writing)
        for end in self._ends:
            if end._awaits_writer:
                end._reopen(rebuild, reading)
        os.close(reading)
        return self.descriptor

    def _reopen(self, rebuild: Rebuild, reading: int) -> None:
        path = self.link if self.link.startswith("/") else own_path(reading)
        self.descriptor = rebuild.hold(open_despite_mode(path, self.flags & ~os.O_ASYNC | os.O_NONBLOCK))

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Write a byte, and read it again."""
        read_write_end = open_despite_mode(own_path(self.descriptor), os.O_RDWR)
        os.write(read_write_end, BYTE)
        yield
        os.read(read_write_end, len(BYTE))
        os.close(read_write_end)


def _fill_page(writer: int) -> None:
    """Fill a non-blocking one-page pipe. Small writes are atomic, so try each power of two."""
    for exponent in reversed(range(PAGESIZE.bit_length())):
        with suppress(BlockingIOError):
            os.write(writer, bytes(1 << exponent))


class EventFile(Description):
    """An eventfd."""

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Save the counter, and detect EFD_SEMAPHORE, which fdinfo shows only since Linux 6.5."""
        self._count = int(self.field("eventfd-count"), 16)
        # Reading a semaphore returns 1 instead of the counter, so the counter must exceed 1.
        if self._count <= 1:
            os.write(self.descriptor, ULONG.pack(2))
        self._semaphore_flag = os.EFD_SEMAPHORE if os.read(self.descriptor, ULONG.size) == ULONG.pack(1) else 0
        if not self._semaphore_flag:
            # The read has reset the counter, but the file must be left readable.
            os.write(self.descriptor, ULONG.pack(1))

    def create(self, rebuild: Rebuild) -> int:
        """Create an eventfd with the same counter and mode."""
        descriptor = rebuild.hold(system_call("eventfd2", 0, self._semaphore_flag))
        os.write(descriptor, ULONG.pack(self._count))
        return descriptor


class SignalFile(Description):
    """A signalfd. Its only state is a mask, since pending signals belong to the reading process."""

    @property
    def mask(self) -> int:
        """The signals that it accepts."""
        return int(self.field("sigmask"), 16)

    def create(self, rebuild: Rebuild) -> int:
        """Create a signalfd with the same mask."""
        return rebuild.hold(set_signal_mask(-1, self.mask))


def set_signal_mask(descriptor: int, mask: int) -> int:
    """Set the mask of a signalfd, or create one if `descriptor` is -1. Return the descriptor."""
    signals = ctypes.c_ulong(mask)
    return system_call("signalfd4", descriptor, ctypes.addressof(signals), ULONG.size)


class VirtualEnd(Description):
    """The placeholder socket that a guest holds for a simulated file, such as a TCP socket.

    The `VirtualFile` itself lives in the tracer, so forking the tracer copies it.
    """

    def __init__(self, found: FoundFile) -> None:
        super().__init__(found)
        self._virtual = self.machine.virtual_files.by_link[self.link]
        self._unread_bytes = queued(self.descriptor)
        self._has_error = bool(readiness(self.descriptor) & select.POLLERR)

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Shut the socket down, which makes it ready."""
        with borrowed(self.descriptor) as guest_end:
            guest_end.shutdown(socket.SHUT_RDWR)

    def create(self, rebuild: Rebuild) -> int:
        """Put a new socket behind the virtual file."""
        return rebuild.hold(self._virtual.renew(self._unread_bytes, has_error=self._has_error))

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Send a byte, and receive it again."""
        assert self._virtual.end is not None, "without it, the guest's end shows a hangup"
        self._virtual.end.send(BYTE)
        yield
        os.read(self.descriptor, len(BYTE))
