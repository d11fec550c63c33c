"""Replaces the functions of `os`, `fcntl` and `open` that take a descriptor.

Calls with a simulated descriptor go to the simulated kernel, others to the real system.
"""

import builtins
import errno
import fcntl
import io
import os
import posix
import stat
import sys
from collections.abc import Callable
from typing import Any, Final

from simharness.processes.containment.system_calls import WRITE_FLAGS
from simharness.processes.containment.write_access import path_of
from simharness.processes.guest import real
from simharness.processes.net.errors import failure
from simharness.processes.net.open_file import READABLE, WRITABLE, OpenFile
from simharness.processes.net.socket_files import InternetSocket
from simharness.processes.program.guest.file_times import FILE_TIMES
from simharness.processes.program.guest.kernel import KERNEL, Pipe, PipeEnd, wait_and_write, wait_for
from simharness.processes.program.guest.system_files import simulated_content

_CHUNK: Final = 65_536
_FIONREAD: Final = 0x541B


def read(fd: int, length: int, /) -> bytes:
    """Read up to `length` bytes."""
    file = KERNEL.find(fd)
    assert file is not None
    wait_for(file, READABLE, None)
    return file.read(length)


def write(fd: int, data: Any, /) -> int:
    """Write bytes; return how many."""
    file = KERNEL.find(fd)
    assert file is not None
    return wait_and_write(file, memoryview(data).cast("B"), None)


def readv(fd: int, buffers: Any, /) -> int:
    """Read into several buffers."""
    views = [memoryview(buffer).cast("B") for buffer in buffers]
    data = read(fd, sum(map(len, views)))
    start = 0
    for view in views:
        part = data[start : start + len(view)]
        view[: len(part)] = part
        start += len(part)
    return len(data)


def writev(fd: int, buffers: Any, /) -> int:
    """Write several buffers."""
    return write(fd, b"".join(map(bytes, buffers)))


def close(fd: int) -> None:
    """Close a descriptor."""
    KERNEL.close(fd)


def dup(fd: int, /) -> int:
    """Return a second descriptor of the same file."""
    file = KERNEL.find(fd)
    assert file is not None
    return KERNEL.open(file)


def dup2(fd: int, fd2: int, inheritable: bool = True) -> int:
    """Make the open simulated descriptor `fd2` refer to the file of `fd`."""
    del inheritable
    file = KERNEL.find(fd)
    assert file is not None
    if fd != fd2:
        KERNEL.replace(fd2, file)
    return fd2


def fstat(fd: int) -> os.stat_result:
    """Return the file type of a descriptor."""
    kind = stat.S_IFSOCK if isinstance(KERNEL.find(fd), InternetSocket) else stat.S_IFIFO
    return os.stat_result((kind | 0o600, fd, 0, 1, 0, 0, 0, 0, 0, 0))


def fsync(fd: Any) -> None:
    """Fail: only a file on a disk can be synced."""
    KERNEL.find(fd if isinstance(fd, int) else fd.fileno())
    raise failure(errno.EINVAL)


def isatty(fd: int, /) -> bool:
    """Return False: no simulated descriptor is a terminal."""
    KERNEL.find(fd)
    return False


def get_blocking(fd: int, /) -> bool:
    """Return whether reading and writing wait."""
    file = KERNEL.find(fd)
    assert file is not None
    return file.is_blocking


def set_blocking(fd: int, blocking: bool, /) -> None:
    """Choose whether reading and writing wait."""
    file = KERNEL.find(fd)
    assert file is not None
    file.is_blocking = bool(blocking)


def get_inheritable(fd: int, /) -> bool:
    """Return False: there is no child process that could inherit a simulated descriptor."""
    KERNEL.find(fd)
    return False


def set_inheritable(fd: int, inheritable: bool, /) -> None:
    """Do nothing: there is no child process."""
    del inheritable
    KERNEL.find(fd)


def pipe() -> tuple[int, int]:
    """Return the reading and the writing end of a new pipe."""
    shared = Pipe()
    return KERNEL.open(PipeEnd(shared, None)), KERNEL.open(PipeEnd(None, shared))


def pipe2(flags: int, /) -> tuple[int, int]:
    """Return the ends of a new pipe with flags."""
    ends = pipe()
    for end in ends:
        set_blocking(end, not flags & os.O_NONBLOCK)
    return ends


def sendfile(out_fd: int, in_fd: int, offset: int | None, count: int) -> int:
    """Copy bytes of a real file to a simulated socket."""
    data = os.read(in_fd, min(count, _CHUNK)) if offset is None else os.pread(in_fd, min(count, _CHUNK), offset)
    return write(out_fd, data) if data else 0


def control(fd: Any, cmd: int, arg: Any = 0) -> int:
    """Replace `fcntl.fcntl` for the flags of a descriptor."""
    number = fd if isinstance(fd, int) else fd.fileno()
    if cmd == fcntl.F_GETFL:
        return os.O_RDWR | (0 if get_blocking(number) else os.O_NONBLOCK)
    if cmd == fcntl.F_SETFL:
        set_blocking(number, not arg & os.O_NONBLOCK)
    elif cmd in {fcntl.F_DUPFD, fcntl.F_DUPFD_CLOEXEC}:
        return dup(number)
    elif cmd not in {fcntl.F_GETFD, fcntl.F_SETFD}:
        raise failure(errno.EINVAL)
    return 0


def control_device(fd: Any, request: int, arg: Any = 0, mutate_flag: bool = True, /) -> Any:
    """Replace `fcntl.ioctl`. The only supported request is the number of readable bytes."""
    del arg, mutate_flag
    number = fd if isinstance(fd, int) else fd.fileno()
    file = KERNEL.find(number)
    if request != _FIONREAD or not isinstance(file, PipeEnd) or file.source is None:
        raise failure(errno.ENOTTY)
    return len(file.source.data)


class RandomDevice(OpenFile):
    """The file `/dev/urandom`."""

    def readiness(self) -> int:
        """Return that it can be read and written."""
        return READABLE | WRITABLE

    def read(self, size: int) -> bytes:
        """Return random bytes."""
        return os.urandom(size)

    def write(self, data: memoryview) -> int:
        """Ignore the data."""
        return len(data)


class StreamDevice(OpenFile):
    """The file `/dev/stdout` or `/dev/stderr`. The real one would be the terminal or the log file of the simulator."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor

    def readiness(self) -> int:
        """Return that it can be written."""
        return WRITABLE

    def write(self, data: memoryview) -> int:
        """Record the data like printed text."""
        return _write_outside(self._descriptor, data)


_DEVICES: Final[dict[str, Callable[[], OpenFile]]] = {
    **dict.fromkeys(("/dev/urandom", "/dev/random"), RandomDevice),
    **dict.fromkeys(("/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"), lambda: StreamDevice(1)),
    **dict.fromkeys(("/dev/stderr", "/dev/fd/2", "/proc/self/fd/2"), lambda: StreamDevice(2)),
}


class DescriptorFile(io.RawIOBase):
    """The file object that `open` returns for a simulated descriptor."""

    def __init__(self, descriptor: int, mode: str, *, closes: bool) -> None:
        self._descriptor, self._mode, self._closes = descriptor, mode, closes
        self.name = descriptor

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._descriptor

    def readable(self) -> bool:
        """Return whether the mode allows reading."""
        return "r" in self._mode or "+" in self._mode

    def writable(self) -> bool:
        """Return whether the mode allows writing."""
        return "r" not in self._mode or "+" in self._mode

    def readinto(self, buffer: Any) -> int | None:
        """Read into a buffer. Return None if there is no data and the descriptor is non-blocking."""
        view = memoryview(buffer).cast("B")
        try:
            data = read(self._descriptor, len(view))
        except BlockingIOError:
            return None
        view[: len(data)] = data
        return len(data)

    def write(self, data: Any) -> int | None:
        """Write bytes. Return None if there is no room and the descriptor is non-blocking."""
        try:
            return write(self._descriptor, data)
        except BlockingIOError:
            return None

    def close(self) -> None:
        """Close the file, and also its descriptor if the file owns it."""
        if not self.closed:
            super().close()
            if self._closes:
                close(self._descriptor)


def _open_descriptor(
    descriptor: int,
    mode: str,
    buffering: int,
    encoding: str | None,
    errors: str | None,
    newline: str | None,
    closes: bool,
) -> Any:
    raw = DescriptorFile(descriptor, mode, closes=closes)
    if buffering == 0:
        return raw
    size = io.DEFAULT_BUFFER_SIZE if buffering < 0 else buffering
    buffered: Any = io.BufferedReader(raw, size) if raw.readable() else io.BufferedWriter(raw, size)
    return buffered if "b" in mode else io.TextIOWrapper(buffered, encoding, errors, newline, buffering == 1)


def _open_content(content: bytes) -> int:
    """Return a descriptor from which these bytes can be read."""
    source = Pipe()
    source.data, source.has_writer = bytearray(content), False
    return KERNEL.open(PipeEnd(source, None))


def _choose(simulated: Callable[..., Any], system: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls `simulated` if its first argument is a simulated descriptor, else `system`."""

    def chosen(fd: Any, *arguments: Any, **named: Any) -> Any:
        number = fd if isinstance(fd, int) else fd.fileno() if hasattr(fd, "fileno") else -1
        return (simulated if KERNEL.is_simulated(number) else system)(fd, *arguments, **named)

    chosen.__name__ = chosen.__qualname__ = system.__name__
    return chosen


_BY_DESCRIPTOR: Final = (
    *(read, write, readv, writev, close, dup, dup2, fstat, isatty, sendfile),
    *(get_blocking, set_blocking, get_inheritable, set_inheritable),
)


_SYSTEM_WRITE: Final = posix.write
_SYSTEM_SYNC: Final = posix.fsync
_OWN_STREAMS: Final = [real.stat(file) for file in (1, 2, os.devnull) if os.path.exists(file)]  # noqa: PTH110  # descriptors
"""The files of the descriptors 1 and 2 until a program redirects them. /dev/null always counts, because it may be one."""


def _sync_outside(fd: Any) -> None:
    """Sync a file of the system. The result for a standard stream would depend on how the simulator was started."""
    if (fd if isinstance(fd, int) else fd.fileno()) not in {0, 1, 2}:
        _SYSTEM_SYNC(fd)


def _write_outside(fd: int, data: Any, /) -> int:
    """Write to a descriptor of the system. Data for standard output or error is recorded, unless `dup2` has redirected it."""
    if fd not in {1, 2} or not any(os.path.samestat(real.fstat(fd), status) for status in _OWN_STREAMS):
        return _SYSTEM_WRITE(fd, data)
    stream: Any = sys.__stdout__ if fd == 1 else sys.__stderr__
    written: int = stream.buffer.write(data)
    return written


def install() -> None:  # noqa: C901  # it counts the branches of the inner functions  # it counts the branches of the inner functions
    """Replace the functions in `os` and in `posix`."""
    replaced = {function.__name__: _choose(function, getattr(posix, function.__name__)) for function in _BY_DESCRIPTOR}
    replaced["write"] = _choose(write, _write_outside)
    replaced |= {"pipe": pipe, "pipe2": pipe2}
    replaced["fsync"] = replaced["fdatasync"] = _choose(fsync, _sync_outside)
    for module in (os, posix):
        vars(module).update(replaced)
    fcntl.fcntl = _choose(control, fcntl.fcntl)
    fcntl.ioctl = _choose(control_device, fcntl.ioctl)
    system_open, system_open_descriptor = io.open, os.open

    def open_descriptor(path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
        if not flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT) and (content := simulated_content(path)) is not None:
            return _open_content(content)
        if device := _DEVICES.get(os.fsdecode(path)):
            return KERNEL.open(device())
        if dir_fd is not None and flags & WRITE_FLAGS:  # the audit event of this call lacks `dir_fd`
            path = os.path.join(path_of(dir_fd), os.fsdecode(path))  # noqa: PTH118  # the path stays a text
        descriptor = system_open_descriptor(path, flags, mode, dir_fd=dir_fd)
        if flags & (os.O_WRONLY | os.O_RDWR):
            FILE_TIMES.opened(descriptor, path, dir_fd)
        return descriptor

    def open_any(
        file: Any,
        mode: str = "r",
        buffering: int = -1,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
        closefd: bool = True,
        opener: Any = None,
    ) -> Any:
        if "r" in mode and "+" not in mode and (content := simulated_content(file)) is not None:
            file = _open_content(content)
        if isinstance(file, int) and KERNEL.is_simulated(file):
            return _open_descriptor(file, mode, buffering, encoding, errors, newline, closefd)
        if isinstance(file, int) or opener is not None:
            return system_open(file, mode, buffering, encoding, errors, newline, closefd, opener)
        if os.fsdecode(file) in _DEVICES:
            return open_any(os.open(file, os.O_RDWR), mode, buffering, encoding, errors, newline)
        opened = system_open(file, mode, buffering, encoding, errors, newline)
        if not mode.startswith("r") or "+" in mode:
            FILE_TIMES.opened(opened.fileno(), file)
        return opened

    os.open = open_descriptor
    builtins.open = io.open = open_any
