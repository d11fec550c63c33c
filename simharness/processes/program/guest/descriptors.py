"""Make `open`, `os` and `fcntl` work with simulated descriptors as well as real ones.

Sockets, pipes and a few special files exist only in the simulated kernel (`kernel.py`), whereas
regular files are real. `install` replaces each function with a dispatcher that looks at the
descriptor. The functions at the top of this module are the simulated halves, so their first argument
is never a real descriptor. Those that ignore the result of `KERNEL.find` call it to raise EBADF if
the descriptor is closed.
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
from simharness.processes.net.socket_files import InternetSocket, StreamSocket
from simharness.processes.program.guest.file_times import FILE_TIMES
from simharness.processes.program.guest.kernel import KERNEL, Pipe, PipeEnd, wait_and_write, wait_for
from simharness.processes.program.guest.syncs import SYNCS
from simharness.processes.program.guest.system_files import simulated_content
from simharness.processes.shared.sdk_output import SDK_DEVICE

_SENDFILE_CHUNK: Final = 65_536
_FIONREAD: Final = 0x541B
_INT_BYTES: Final = 4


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
    """Make `fd2` refer to the file of `fd`. `fd2` must be a simulated descriptor that is open, or was open before."""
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
    data = (
        os.read(in_fd, min(count, _SENDFILE_CHUNK))
        if offset is None
        else os.pread(in_fd, min(count, _SENDFILE_CHUNK), offset)
    )
    return write(out_fd, data) if data else 0


def simulated_fcntl(fd: Any, cmd: int, arg: Any = 0) -> int:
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


def simulated_ioctl(fd: Any, request: int, arg: Any = 0, mutate_flag: bool = True, /) -> Any:
    """Replace `fcntl.ioctl`. The only supported request is the number of readable bytes."""
    number = fd if isinstance(fd, int) else fd.fileno()
    file = KERNEL.find(number)
    if request != _FIONREAD or not isinstance(file, PipeEnd | InternetSocket):
        raise failure(errno.ENOTTY)
    if isinstance(file, StreamSocket) and file.listener is not None:
        raise failure(errno.EINVAL)
    if isinstance(arg, int):  # Linux would treat it as an address
        raise failure(errno.EFAULT)
    buffer = memoryview(arg.encode() if isinstance(arg, str) else arg).cast("B")
    count = file.unread().to_bytes(_INT_BYTES, sys.byteorder)
    filled = count[: len(buffer)] + bytes(buffer[_INT_BYTES:])
    if buffer.readonly or not mutate_flag:
        return filled
    buffer[:] = filled
    return 0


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
    """`/dev/stdout` or `/dev/stderr`. The real file would be the simulator's own terminal or log."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor

    def readiness(self) -> int:
        """Return that it can be written."""
        return WRITABLE

    def write(self, data: memoryview) -> int:
        """Record the data like printed text."""
        return _write_real(self._descriptor, data)


class SdkDevice(OpenFile):
    """The file for the assertions of an Antithesis SDK."""

    def readiness(self) -> int:
        """Return that it can be written."""
        return WRITABLE

    def write(self, data: memoryview) -> int:
        """Record the assertions in the data."""
        KERNEL.sdk_output.write(self, bytes(data))
        return len(data)


_DEVICES: Final[dict[str, Callable[[], OpenFile]]] = {
    SDK_DEVICE: SdkDevice,
    **dict.fromkeys(("/dev/urandom", "/dev/random"), RandomDevice),
    **dict.fromkeys(("/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"), lambda: StreamDevice(1)),
    **dict.fromkeys(("/dev/stderr", "/dev/fd/2", "/proc/self/fd/2"), lambda: StreamDevice(2)),
}


class DescriptorFile(io.RawIOBase):
    """The file object that `open` returns for a simulated descriptor."""

    def __init__(self, descriptor: int, mode: str, *, closefd: bool) -> None:
        self._descriptor = descriptor
        self._mode = mode
        self._closefd = closefd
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
            if self._closefd:
                close(self._descriptor)


def _make_file_object(
    descriptor: int,
    mode: str,
    buffering: int,
    encoding: str | None,
    errors: str | None,
    newline: str | None,
    closefd: bool,
) -> Any:
    """Add buffering and text decoding to a simulated descriptor, as the built-in `open` does."""
    raw = DescriptorFile(descriptor, mode, closefd=closefd)
    if buffering == 0:
        return raw
    size = io.DEFAULT_BUFFER_SIZE if buffering < 0 else buffering
    buffered: Any = io.BufferedReader(raw, size) if raw.readable() else io.BufferedWriter(raw, size)
    if "b" in mode:
        return buffered
    return io.TextIOWrapper(buffered, encoding, errors, newline, line_buffering=buffering == 1)


def _open_content(content: bytes) -> int:
    """Return a descriptor from which these bytes can be read."""
    source = Pipe()
    source.data = bytearray(content)
    source.has_writer = False
    return KERNEL.open(PipeEnd(source, None))


def _make_dispatcher(simulated: Callable[..., Any], system: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls `simulated` if its first argument is a simulated descriptor, else `system`."""

    def dispatch(fd: Any, *arguments: Any, **named: Any) -> Any:
        if isinstance(fd, int):
            is_simulated = KERNEL.is_simulated(fd)
        else:
            is_simulated = hasattr(fd, "fileno") and KERNEL.is_simulated(fd.fileno())
        function = simulated if is_simulated else system
        return function(fd, *arguments, **named)

    dispatch.__name__ = dispatch.__qualname__ = system.__name__
    return dispatch


_BY_DESCRIPTOR: Final = (
    *(read, write, readv, writev, close, dup, dup2, fstat, isatty, sendfile),
    *(get_blocking, set_blocking, get_inheritable, set_inheritable),
)


_SYSTEM_WRITE: Final = posix.write
_SYSTEM_SYNC: Final = posix.fsync
_ORIGINAL_STREAMS: Final = [real.stat(file) for file in (1, 2, os.devnull) if os.path.exists(file)]  # noqa: PTH110  # descriptors
"""Identifies stdout and stderr before any redirection.

/dev/null is always included, because the simulator's own output may or may not be going there.
"""


def _sync_real(fd: Any) -> None:
    """Sync a real file. Skip the standard streams, where the result depends on how we were started."""
    number = fd if isinstance(fd, int) else fd.fileno()
    if number not in {0, 1, 2}:
        SYNCS.run(lambda: _SYSTEM_SYNC(number))


def _write_real(fd: int, data: Any, /) -> int:
    """Write to a real descriptor. Capture stdout and stderr, unless `dup2` has redirected them."""
    if fd not in {1, 2} or not any(os.path.samestat(real.fstat(fd), status) for status in _ORIGINAL_STREAMS):
        return _SYSTEM_WRITE(fd, data)
    stream: Any = sys.__stdout__ if fd == 1 else sys.__stderr__
    written: int = stream.buffer.write(data)
    return written


def install() -> None:
    """Replace the descriptor functions of `os`, `posix` and `fcntl`, and both kinds of `open`."""
    replaced = {
        function.__name__: _make_dispatcher(function, getattr(posix, function.__name__)) for function in _BY_DESCRIPTOR
    }
    replaced["write"] = _make_dispatcher(write, _write_real)
    replaced |= {"pipe": pipe, "pipe2": pipe2}
    replaced["fsync"] = replaced["fdatasync"] = _make_dispatcher(fsync, _sync_real)
    for module in (os, posix):
        vars(module).update(replaced)
    fcntl.fcntl = _make_dispatcher(simulated_fcntl, fcntl.fcntl)
    fcntl.ioctl = _make_dispatcher(simulated_ioctl, fcntl.ioctl)
    _replace_os_open()
    _replace_builtin_open()


def _replace_os_open() -> None:
    system_open_descriptor = os.open

    def open_descriptor(path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
        is_read_only = not flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT)
        if is_read_only and (content := simulated_content(path)) is not None:
            return _open_content(content)
        if device := _DEVICES.get(os.fsdecode(path)):
            return KERNEL.open(device())
        if dir_fd is not None and flags & WRITE_FLAGS:
            # The audit event omits `dir_fd`, so the check in `refusals.py` needs an absolute path.
            path = os.path.join(path_of(dir_fd), os.fsdecode(path))  # noqa: PTH118  # must stay a string
        descriptor = system_open_descriptor(path, flags, mode, dir_fd=dir_fd)
        if flags & (os.O_WRONLY | os.O_RDWR):
            FILE_TIMES.opened(descriptor, path, dir_fd)
        return descriptor

    os.open = open_descriptor


def _replace_builtin_open() -> None:
    system_open = io.open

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
        is_read_only = "r" in mode and "+" not in mode
        if is_read_only and (content := simulated_content(file)) is not None:
            file = _open_content(content)
        if isinstance(file, int) and KERNEL.is_simulated(file):
            return _make_file_object(file, mode, buffering, encoding, errors, newline, closefd)
        if isinstance(file, int) or opener is not None:
            return system_open(file, mode, buffering, encoding, errors, newline, closefd, opener)
        if os.fsdecode(file) in _DEVICES:
            return open_any(os.open(file, os.O_RDWR), mode, buffering, encoding, errors, newline)
        opened = system_open(file, mode, buffering, encoding, errors, newline)
        if not mode.startswith("r") or "+" in mode:
            FILE_TIMES.opened(opened.fileno(), file)
        return opened

    builtins.open = io.open = open_any
