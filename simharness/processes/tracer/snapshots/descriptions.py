"""Saves open file descriptions, and makes new ones with the same state. A `fork` would share them with the originals.

Each class has three steps. Its constructor only looks, and may refuse. `release` takes the state that only a change reveals.
`create` makes the copy. Unix sockets, `epoll` and `inotify` have modules of their own.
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
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn

from simharness.processes.tracer.abi.c_types import INT, ULONG
from simharness.processes.tracer.abi.fcntl import F_ADD_SEALS, F_GET_SEALS, F_GETPIPE_SZ, F_SETPIPE_SZ
from simharness.processes.tracer.abi.ioctl import FIONREAD
from simharness.processes.tracer.abi.mman import MFD_ALLOW_SEALING
from simharness.processes.tracer.abi.native import O_LARGEFILE
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared.peer_disk import FileKey, PeerDisk, key_of, remove
from simharness.processes.tracer.snapshots.contents import Content, Store, open_despite_mode
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError
from simharness.processes.tracer.threads import Process

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine

DELETED: Final = " (deleted)"
MEMFD: Final = "/memfd:"
ANY_TRANSFER: Final = select.POLLIN | select.POLLOUT
BYTE: Final = b"."


class Rebuild(NamedTuple):
    """The work of one branch on one machine."""

    disk: PeerDisk
    moved: dict[FileKey, FileKey]
    """The key of each copy, by that of its original."""
    temporary: ExitStack
    """Closes the tracer's descriptors, once the guests have theirs."""

    def hold(self, descriptor: int) -> int:
        """Return a descriptor, and close it at the end."""
        self.temporary.callback(os.close, descriptor)
        return descriptor


class FoundFile(NamedTuple):
    """An open file of a machine."""

    machine: "ExecutableMachine"
    process: Process
    """The oldest process that has it."""
    descriptor: int
    """The tracer's descriptor of it."""
    link: str


def own_path(descriptor: int) -> str:
    """Return a path that opens the file of a descriptor anew."""
    return f"/proc/self/fd/{descriptor}"


def readiness(descriptor: int, events: int = ANY_TRANSFER) -> int:
    """Return the events of `poll`. For an `epoll` that is a change, because it drops the items that are not ready."""
    poll = select.poll()
    poll.register(descriptor, events)
    return dict(poll.poll(0)).get(descriptor, 0)


def queued(descriptor: int, request: int = FIONREAD) -> int:
    """Return how many bytes are unread, or another count of `ioctl`."""
    return int.from_bytes(fcntl.ioctl(descriptor, request, INT.pack(0)), "little")


@contextmanager
def borrowed(descriptor: int) -> Iterator[socket.socket]:
    """Use a descriptor as a socket, and leave it open."""
    real = socket.socket(fileno=descriptor)
    try:
        yield real
    finally:
        real.detach()


class Description:
    """An open file description. Several descriptors and processes may share it."""

    can_become_ready = True
    """Whether `made_ready` works."""

    def __init__(self, found: FoundFile) -> None:
        self.machine, self.process, self.descriptor, self.link = found
        """`descriptor` is that of the original until `release`, and that of the copy after `create`."""
        self.status = os.fstat(self.descriptor)
        self.flags = fcntl.fcntl(self.descriptor, fcntl.F_GETFL)
        self.info = Path(f"/proc/self/fdinfo/{self.descriptor}").read_text("utf-8")

    def field(self, name: str) -> str:
        """Return a value of `/proc/PID/fdinfo`."""
        return f"\n{self.info}".partition(f"\n{name}:")[2].split()[0]

    def refuse(self, what: str) -> NoReturn:
        """Raise CannotCopyError. `what` continues the name of the process."""
        raise CannotCopyError(f"{self.process.name} of {self.machine.start.peer} {what}")

    def relate(self, others: "list[Description]") -> None:
        """Find the descriptions that belong to this one, among all of the machine. This may refuse too."""

    def release(self, store: Store) -> None:
        """Save the rest of the state, and leave the original ready for reading and writing. `epolls.py` relies on that."""

    def create(self, rebuild: Rebuild) -> int:
        """Return a descriptor of a copy, which `rebuild` holds. The caller sets the flags that `fcntl` can set."""
        raise NotImplementedError

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Make a copy readable for a moment. It is neither readable nor writable."""
        yield


class NamedFile(Description):
    """A file, directory or device that its path still names."""

    def create(self, rebuild: Rebuild) -> int:
        """Open the path."""
        return self._seek(rebuild.hold(open_despite_mode(self.link, self.flags & ~os.O_ASYNC)))

    def _seek(self, descriptor: int) -> int:
        if position := int(self.field("pos")):
            os.lseek(descriptor, position, os.SEEK_SET)
        return descriptor


class NamelessFile(NamedFile):
    """A deleted file, or one of `memfd_create` or O_TMPFILE. Its first description has the content."""

    _content: Content

    def relate(self, others: list[Description]) -> None:
        """Find the first description."""
        self._first = next(other for other in others if key_of(other.status) == key_of(self.status))
        self._seals = fcntl.fcntl(self.descriptor, F_GET_SEALS) if self.link.startswith(MEMFD) else 0
        is_reopened = self._first is not self or self.link.startswith(MEMFD)
        if self.flags & os.O_PATH or (is_reopened and self.flags & (os.O_NOFOLLOW | os.O_TMPFILE)):
            self.refuse("has opened a deleted file in several ways")

    def release(self, store: Store) -> None:
        """Save the content, and find out whether the file can get a name. Linux shows O_EXCL in no other way."""
        if self._first is not self:
            return
        self._content, self._exclusive = store.add_file(own_path(self.descriptor)), os.O_EXCL
        if self.flags & os.O_TMPFILE == os.O_TMPFILE:
            with suppress(FileNotFoundError):
                # Only with a `dir_fd` does Python ask Linux to follow the link in `/proc`. An absolute path ignores it.
                os.link(
                    own_path(self.descriptor), name := self.machine.disk.root / "linked", src_dir_fd=self.descriptor
                )
                name.unlink()
                self._exclusive = 0

    def create(self, rebuild: Rebuild) -> int:
        """Make a file with the same link in `/proc`. The link decides whether faults of the disk apply."""
        flags, name = self.flags & ~os.O_ASYNC, self.link.removesuffix(DELETED)
        if self._first is not self:
            return self._seek(rebuild.hold(open_despite_mode(own_path(self._first.descriptor), flags)))
        if name.startswith(MEMFD):
            memory = rebuild.hold(new_memory_file(name.removeprefix(MEMFD)))
            self._content.write_to(own_path(memory))
            return self._seek(rebuild.hold(os.open(own_path(memory), flags)))
        with _empty_tree(rebuild.disk, Path(name)):
            if flags & os.O_TMPFILE == os.O_TMPFILE:
                descriptor = rebuild.hold(os.open(Path(name).parent, flags | self._exclusive, stat.S_IRWXU))
            else:
                descriptor = rebuild.hold(os.open(name, flags | os.O_CREAT, stat.S_IRWXU))
        self._content.write_to(own_path(descriptor))
        return self._seek(descriptor)

    def seal(self) -> None:
        """Add the seals. One may forbid new mappings, so this comes last."""
        if self._seals and self._first is self:
            writable = open_despite_mode(own_path(self.descriptor), os.O_RDWR)
            fcntl.fcntl(writable, F_ADD_SEALS, self._seals)
            os.close(writable)


def new_memory_file(name: str) -> int:
    """Return a descriptor of a new file in memory. A Python that is built for old systems lacks `os.memfd_create`."""
    text = ctypes.create_string_buffer(os.fsencode(name))
    return system_call("memfd_create", ctypes.addressof(text), MFD_ALLOW_SEALING)


@contextmanager
def _empty_tree(disk: PeerDisk, path: Path) -> Iterator[None]:
    """Let a path be free and its directory exist, and delete both afterwards. The real tree may have neither property."""
    top = disk.root / path.relative_to(disk.root).parts[0]
    aside = top.rename(tempfile.mkdtemp(dir=disk.root))
    try:
        path.parent.mkdir(parents=True)
        yield
    finally:
        remove(str(top))
        aside.rename(top)


class SavedPipeEnd(Description):
    """An end of a pipe, or of a named pipe. The first end has the unread data."""

    def relate(self, others: list[Description]) -> None:
        """Find the other ends."""
        self._ends = [
            end for end in others if isinstance(end, SavedPipeEnd) and key_of(end.status) == key_of(self.status)
        ]
        if self.flags & os.O_DIRECT:
            self.refuse("has a pipe in packet mode")
        has_writer = any(end.flags & os.O_ACCMODE != os.O_RDONLY for end in self._ends)
        self._awaits_writer = not has_writer and not readiness(self.descriptor) & select.POLLHUP
        """A named pipe shows no hangup until it has had a writer."""
        self._capacity = fcntl.fcntl(self.descriptor, F_GETPIPE_SZ)
        self.can_become_ready = bool(readiness(self.descriptor)) or (
            self.flags & os.O_ACCMODE == os.O_RDONLY and has_writer
        )

    def release(self, store: Store) -> None:  # noqa: ARG002  # a pipe is small
        """Take the data page by page. A pipe is full when all its pages are in use, however few bytes they hold."""
        if self._ends[0] is not self:
            return
        both, (reading, writing) = open_despite_mode(own_path(self.descriptor), os.O_RDWR), os.pipe2(os.O_NONBLOCK)
        fcntl.fcntl(writing, F_SETPIPE_SZ, PAGESIZE)
        self._pages: list[bytes] = []
        self._consumed = 0
        """How many bytes of the first page were already read."""
        while queued(both):
            length = os.splice(both, writing, PAGESIZE)
            if not self._pages:  # the room behind the data shows where in the page it begins
                for bit in reversed(range(PAGESIZE.bit_length())):
                    with suppress(BlockingIOError):
                        os.write(writing, bytes(1 << bit))
                self._consumed = PAGESIZE - queued(reading)
            self._pages.append(os.read(reading, PAGESIZE)[:length])
        fcntl.fcntl(both, F_SETPIPE_SZ, max(self._capacity, 2 * PAGESIZE))
        os.write(both, BYTE)
        for descriptor in (both, reading, writing):
            os.close(descriptor)

    def create(self, rebuild: Rebuild) -> int:
        """Make all ends with the first one."""
        if self._ends[0] is not self:
            return self.descriptor
        if self.link.startswith("/"):
            reading = open_despite_mode(self.link, os.O_RDONLY | os.O_NONBLOCK)
            writing = open_despite_mode(self.link, os.O_WRONLY)
        else:
            reading, writing = os.pipe()
        fcntl.fcntl(writing, F_SETPIPE_SZ, self._capacity)
        for index, page in enumerate(self._pages):
            os.write(writing, page if index else bytes(self._consumed) + page)
        os.read(reading, self._consumed)
        for end in self._ends:
            if not end.flags & O_LARGEFILE:  # `open` sets this flag, and `pipe` does not
                end.descriptor = rebuild.hold(os.dup(writing if end.flags & os.O_ACCMODE else reading))
            elif not end._awaits_writer:
                end._open(rebuild, reading)
        os.close(writing)
        for end in self._ends:
            if end._awaits_writer:
                end._open(rebuild, reading)
        os.close(reading)
        return self.descriptor

    def _open(self, rebuild: Rebuild, reading: int) -> None:
        path = self.link if self.link.startswith("/") else own_path(reading)
        self.descriptor = rebuild.hold(open_despite_mode(path, self.flags & ~os.O_ASYNC | os.O_NONBLOCK))

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Write a byte, and read it again."""
        both = open_despite_mode(own_path(self.descriptor), os.O_RDWR)
        os.write(both, BYTE)
        yield
        os.read(both, len(BYTE))
        os.close(both)


class EventFile(Description):
    """An eventfd."""

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Find out whether it is a semaphore. Linux shows that only since 6.5."""
        self._count = int(self.field("eventfd-count"), 16)
        if self._count <= 1:
            os.write(self.descriptor, ULONG.pack(2))
        self._flags = os.EFD_SEMAPHORE if os.read(self.descriptor, ULONG.size) == ULONG.pack(1) else 0
        if not self._flags:
            os.write(self.descriptor, ULONG.pack(1))

    def create(self, rebuild: Rebuild) -> int:
        """Make one with the same count."""
        descriptor = rebuild.hold(system_call("eventfd2", 0, self._flags))
        os.write(descriptor, ULONG.pack(self._count))
        return descriptor


class SignalFile(Description):
    """A signalfd. It has only a mask: the signals are those of the process that reads it."""

    @property
    def mask(self) -> int:
        """The signals that it accepts."""
        return int(self.field("sigmask"), 16)

    def create(self, rebuild: Rebuild) -> int:
        """Make one with the same mask."""
        return rebuild.hold(set_signal_mask(-1, self.mask))


def set_signal_mask(descriptor: int, mask: int) -> int:
    """Change a signalfd, or with -1 make one. Return its descriptor."""
    signals = ctypes.c_ulong(mask)
    return system_call("signalfd4", descriptor, ctypes.addressof(signals), ULONG.size)


class VirtualEnd(Description):
    """The guest's end of a `VirtualFile`."""

    def __init__(self, found: FoundFile) -> None:
        super().__init__(found)
        self._virtual = self.machine.virtual_files.by_link[self.link]
        self._marks, self._has_error = queued(self.descriptor), bool(readiness(self.descriptor) & select.POLLERR)

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Hang up."""
        with borrowed(self.descriptor) as theirs:
            theirs.shutdown(socket.SHUT_RDWR)

    def create(self, rebuild: Rebuild) -> int:
        """Put a new socket behind the virtual file."""
        return rebuild.hold(self._virtual.renew(self._marks, has_error=self._has_error))

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Send a byte, and receive it again."""
        assert self._virtual.end is not None, "without it, the guest's end shows a hangup"
        self._virtual.end.send(BYTE)
        yield
        os.read(self.descriptor, len(BYTE))
