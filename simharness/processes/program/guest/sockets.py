"""Replaces the module `_socket`. The standard library's `socket.py` runs on it unchanged."""

import _socket as real
import errno
import os
import sys
import types
import warnings
from collections.abc import Iterable, Sequence
from typing import Any, Final

from simharness.processes.net import socket_options
from simharness.processes.net.errors import failure
from simharness.processes.net.names import as_ipv6
from simharness.processes.net.open_file import READABLE, WRITABLE, OpenFile
from simharness.processes.net.socket_files import DatagramSocket, InternetSocket, StreamSocket
from simharness.processes.net.stream import Endpoint
from simharness.processes.program.guest import resolver
from simharness.processes.program.guest.blocking import block, now_ns
from simharness.processes.program.guest.kernel import KERNEL, Pipe, PipeEnd, wait_and_write, wait_for
from simharness.processes.program.guest.refusals import NotSimulatedError
from simharness.processes.program.guest.unix_sockets import UnixSocket

_SECOND: Final = 1_000_000_000
_TYPE_FLAGS: Final = 0o2004000
"""SOCK_NONBLOCK and SOCK_CLOEXEC: flags that callers add to the socket type."""
_NONBLOCK: Final = 0o4000
_ERROR_QUEUE: Final = getattr(real, "MSG_ERRQUEUE", 0)
_TARGET: Final = int(real.IPPROTO_IPV6), getattr(real, "IPV6_PKTINFO", -1)
_PURE: Final = (
    *("ntohs", "ntohl", "htons", "htonl", "inet_aton", "inet_ntoa", "inet_pton", "inet_ntop", "CMSG_LEN", "CMSG_SPACE"),
    *("error", "herror", "gaierror", "timeout", "CAPI"),
)
"""Members of the real module that have no effect on the system."""

Buffer = bytes | bytearray | memoryview


def _refuse_urgent(flags: int) -> None:
    if flags & real.MSG_OOB:
        raise NotSimulatedError(errno.EOPNOTSUPP, "urgent data (MSG_OOB) is not simulated. Do without it")


class Socket:
    """`_socket.socket`: a descriptor with a timeout."""

    __slots__ = ("_descriptor", "_family", "_file", "_kind", "_timeout_ns", "proto")

    default_timeout_ns: int | None = None

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:
        """Open a socket, or use the existing one with the descriptor `fileno`."""
        self._descriptor = -1
        self._timeout_ns = Socket.default_timeout_ns
        if fileno is None:
            family, kind = int(real.AF_INET if family == -1 else family), real.SOCK_STREAM if type == -1 else int(type)
            self._file = _new_file(family, kind & ~_TYPE_FLAGS)
            self._descriptor = KERNEL.open(self._file)
            if kind & _NONBLOCK:
                self._timeout_ns = 0
        else:
            self._file = _socket_file(fileno)
            self._descriptor = int(fileno)
        self._file.is_blocking &= self._timeout_ns is None
        self._family = self._file.family if isinstance(self._file, InternetSocket) else int(real.AF_UNIX)
        self._kind = int(real.SOCK_DGRAM if isinstance(self._file, DatagramSocket) else real.SOCK_STREAM)
        self.proto = max(int(proto), 0)

    def __del__(self) -> None:
        if getattr(self, "_descriptor", -1) != -1:
            warnings.warn(f"unclosed {self!r}", ResourceWarning, stacklevel=2, source=self)
            KERNEL.close(Socket.detach(self))  # a finalizer does not linger

    # --- descriptor and timeout --------------------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return the descriptor, or -1 if the socket is closed."""
        return self._descriptor

    def close(self) -> None:
        """Close the descriptor."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor == -1:
            return
        KERNEL.close(descriptor)
        file = self._file
        if isinstance(file, StreamSocket) and not file.references and (seconds := file.linger_seconds()):
            connection = file.connection
            if connection is not None and connection.unsent:
                block(lambda: not connection.unsent, now_ns() + seconds * _SECOND)

    def detach(self) -> int:
        """Close the object, but leave the descriptor open."""
        descriptor, self._descriptor = self._descriptor, -1
        return descriptor

    @property
    def family(self) -> int:
        """The address family."""
        return self._family

    @property
    def type(self) -> int:
        """SOCK_STREAM or SOCK_DGRAM."""
        return self._kind

    @property
    def timeout(self) -> float | None:
        """The timeout of each call, in seconds."""
        return None if self._timeout_ns is None else self._timeout_ns / _SECOND

    def gettimeout(self) -> float | None:
        """Return the timeout in seconds."""
        return self.timeout

    def settimeout(self, value: float | None, /) -> None:
        """Set the timeout in seconds. None waits without limit, and 0 does not wait."""
        self._timeout_ns = timeout_ns(value)
        self._open_file().is_blocking = value is None

    def setblocking(self, flag: bool, /) -> None:
        """Set blocking mode without a timeout, or non-blocking mode."""
        self.settimeout(None if flag else 0.0)

    def getblocking(self) -> bool:
        """Return whether calls wait."""
        return self._timeout_ns != 0

    # --- addresses ---------------------------------------------------------------------------------------------------

    def bind(self, address: Any, /) -> None:
        """Bind to an address and a port."""
        file = self._internet()
        if isinstance(file, UnixSocket):
            file.bind_path(os.fsdecode(address))
        else:
            file.bind(resolver.endpoint(address, self._family))

    def listen(self, backlog: int = 128, /) -> None:
        """Start to accept connections."""
        self._stream().listen(backlog)

    def getsockname(self) -> Any:
        """Return the socket's own address."""
        file = self._open_file()
        if isinstance(file, UnixSocket):
            return file.path
        return self._address_tuple(file.local) if isinstance(file, InternetSocket) else ""

    def getpeername(self) -> Any:
        """Return the address of the other side."""
        file = self._open_file()
        remote = self._address_tuple(file.remote) if isinstance(file, InternetSocket) else ""
        return file.remote_path if isinstance(file, UnixSocket) else remote

    def _address_tuple(self, endpoint: Endpoint) -> tuple[Any, ...]:
        """Return an endpoint as the program sees it."""
        if self._family == real.AF_INET6:
            return as_ipv6(endpoint.address), endpoint.port, 0, 0
        return tuple(endpoint)

    def _accept(self) -> tuple[int, Any]:
        """Return the descriptor of a new connection, and the address of the other side."""
        listening = self._stream()
        if listening.listener is None:
            raise failure(errno.EINVAL)
        wait_for(listening, READABLE, self._timeout_ns)
        accepted = listening.accept()
        assert accepted.connection is not None
        return KERNEL.open(accepted), "" if isinstance(accepted, UnixSocket) else self._address_tuple(
            accepted.connection.remote
        )

    def connect(self, address: Any, /) -> None:
        """Connect, and wait for the connection as long as the timeout allows."""
        code = self._connect(address)
        if code:
            raise failure(code)

    def connect_ex(self, address: Any, /) -> int:
        """Connect like `connect`, but return the errno instead of raising it."""
        try:
            return self._connect(address)
        except TimeoutError:
            return errno.EAGAIN
        except OSError as error:
            if error.errno is None or isinstance(error, real.gaierror):
                raise
            return error.errno

    def _connect(self, address: Any) -> int:
        file = self._internet()
        if isinstance(file, DatagramSocket):
            file.connect(None if address[0] == "" else resolver.endpoint(address, self._family))
            return 0
        stream = self._stream()
        if isinstance(stream, UnixSocket):
            stream.connect_path(os.fsdecode(address))
            return self._wait_until_connected(stream, errno.EAGAIN)
        was_pending = stream.is_connect_pending
        stream.connect(resolver.endpoint(address, self._family))
        if self._timeout_ns is None and stream.is_blocking:
            return self._wait_until_connected(stream, errno.EALREADY if was_pending else errno.EINPROGRESS)
        if was_pending:
            return stream.finish_connect()
        if not self._timeout_ns:
            return errno.EINPROGRESS  # also on the loopback network, as on Linux
        # With a timeout, Python makes a non-blocking call, polls, and reads SO_ERROR. So the attempt stays pending.
        wait_for(stream, WRITABLE, self._timeout_ns)
        return stream.take_error()

    def _wait_until_connected(self, stream: StreamSocket, if_unfinished: int) -> int:
        try:
            wait_for(stream, WRITABLE, self._timeout_ns)
        except BlockingIOError:  # SO_SNDTIMEO has passed
            return if_unfinished
        return stream.finish_connect()

    # --- data --------------------------------------------------------------------------------------------------------

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Receive up to `size` bytes."""
        return self._receive(size, flags)[0]

    def recvfrom(self, size: int, flags: int = 0, /) -> tuple[bytes, Any]:
        """Receive up to `size` bytes, with the sender of a datagram."""
        return self._receive(size, flags)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Receive into a buffer."""
        return self.recvfrom_into(buffer, nbytes, flags)[0]

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, Any]:
        """Receive into a buffer, with the sender of a datagram."""
        view = memoryview(buffer).cast("B")
        if nbytes < 0 or nbytes > len(view):
            raise ValueError(
                "negative buffersize in recv_into" if nbytes < 0 else "buffer too small for requested bytes"
            )
        data, address = self._receive(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data), address

    def recvmsg(self, bufsize: int, ancbufsize: int = 0, flags: int = 0, /) -> tuple[bytes, list[Any], int, Any]:
        """Receive, with the only control message that is supported: the address that a datagram was sent to (RFC 3542)."""
        data, address = self._receive(bufsize, flags)
        file = self._open_file()
        if not (ancbufsize and isinstance(file, DatagramSocket) and file.options.get("IPV6_RECVPKTINFO")):
            return data, [], 0, address
        target = real.inet_pton(real.AF_INET6, as_ipv6(KERNEL.stack.address))
        return data, [(*_TARGET, target + bytes(4))], 0, address

    def recvmsg_into(
        self, buffers: Iterable[Any], ancbufsize: int = 0, flags: int = 0, /
    ) -> tuple[int, list[Any], int, Any]:
        """Receive into several buffers without control messages."""
        del ancbufsize
        views = [memoryview(buffer).cast("B") for buffer in buffers]
        data, address = self._receive(sum(map(len, views)), flags)
        start = 0
        for view in views:
            part = data[start : start + len(view)]
            view[: len(part)] = part
            start += len(part)
        return len(data), [], 0, address

    def _receive(self, size: int, flags: int) -> tuple[bytes, Any]:
        if size < 0:
            raise ValueError("negative buffersize in recv")
        _refuse_urgent(flags)
        file, keep = self._open_file(), bool(flags & real.MSG_PEEK)
        if flags & _ERROR_QUEUE:  # it is always empty
            raise failure(errno.EAGAIN)
        if isinstance(file, StreamSocket) and file.connection is None:
            raise failure(errno.ENOTCONN)
        limit = 0 if flags & real.MSG_DONTWAIT else self._timeout_ns
        wait_for(file, READABLE, limit)
        if isinstance(file, DatagramSocket):
            data, sender = file.receive(keep=keep)
            return data[:size], self._address_tuple(sender)
        data = file.read(size, keep=keep) if isinstance(file, StreamSocket) else file.read(size)
        # With a timeout, Python makes the descriptor non-blocking. Then Linux returns what it has, despite MSG_WAITALL.
        while flags & real.MSG_WAITALL and limit is None and data and len(data) < size and not keep:
            try:
                wait_for(file, READABLE, limit)
            except BlockingIOError:
                break
            chunk = file.read(size - len(data))
            if not chunk:
                break
            data += chunk
        return data, None

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Send bytes, and return their number. Only a blocking socket without a timeout waits until all fit."""
        _refuse_urgent(flags)
        return wait_and_write(
            self._open_file(), memoryview(data).cast("B"), 0 if flags & real.MSG_DONTWAIT else self._timeout_ns
        )

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        """Send all bytes. The timeout applies to the whole call."""
        _refuse_urgent(flags)
        file, view = self._open_file(), memoryview(data).cast("B")
        deadline_ns = None if self._timeout_ns is None else now_ns() + self._timeout_ns
        while True:
            wait_for(file, WRITABLE, None if deadline_ns is None else max(deadline_ns - now_ns(), 0))
            view = view[file.write(view) :]
            if not view:
                return

    def sendto(self, data: Any, *arguments: Any) -> int:
        """Send one datagram. Arguments: optional flags, then the address."""
        file = self._open_file()
        if not isinstance(file, DatagramSocket):
            return self.send(data, *arguments[:-1])
        return file.send_to(bytes(data), resolver.endpoint(arguments[-1], self._family))

    def sendmsg(
        self, buffers: Iterable[Any], ancdata: Sequence[Any] = (), flags: int = 0, address: Any = None, /
    ) -> int:
        """Send several buffers as one."""
        if any((level, kind) != _TARGET for level, kind, _ in ancdata):
            raise failure(errno.EOPNOTSUPP)
        data = b"".join(bytes(buffer) for buffer in buffers)
        return self.send(data, flags) if address is None else self.sendto(data, address)

    def shutdown(self, how: int, /) -> None:
        """Close one direction or both."""
        file = self._open_file()
        if isinstance(file, StreamSocket):
            file.shut_down(reading=how != real.SHUT_WR, writing=how != real.SHUT_RD)
        elif isinstance(file, PipeEnd) and how != real.SHUT_RD:
            file.finish()

    # --- options -----------------------------------------------------------------------------------------------------

    def setsockopt(self, level: int, option: int, value: Any, optlen: int = 0, /) -> None:
        """Set an option, or refuse it."""
        file = self._open_file()
        given = value if isinstance(value, int) else bytes(optlen if value is None else memoryview(value))
        file.set_option(self._option_name(level, option, given), given, KERNEL.stack.groups)

    def getsockopt(self, level: int, option: int, buflen: int = 0, /) -> int | bytes:
        """Return an option, or refuse it."""
        value = self._open_file().option(self._option_name(level, option))
        data = value.to_bytes(4, sys.byteorder, signed=True) if isinstance(value, int) else value
        return data[:buflen] if buflen else int.from_bytes(data[:4], sys.byteorder, signed=True)

    def _option_name(self, level: int, option: int, value: int | bytes | None = None) -> str:
        if level != real.SOL_SOCKET and self._family == real.AF_UNIX:
            raise failure(errno.EOPNOTSUPP)
        try:
            return socket_options.name_of(int(level), int(option), value)
        except socket_options.UnknownOptionError as error:
            raise NotSimulatedError(errno.ENOPROTOOPT, str(error)) from None

    # --- files -------------------------------------------------------------------------------------------------------

    def _open_file(self) -> OpenFile:
        if self._descriptor == -1:
            raise failure(errno.EBADF)
        return self._file

    def _internet(self) -> InternetSocket:
        file = self._open_file()
        if not isinstance(file, InternetSocket):
            raise failure(errno.EOPNOTSUPP)
        return file

    def _stream(self) -> StreamSocket:
        file = self._open_file()
        if not isinstance(file, StreamSocket):
            raise failure(errno.EOPNOTSUPP)
        return file


def timeout_ns(seconds: float | None) -> int | None:
    """Return a timeout in nanoseconds.

    Raises:
        ValueError: If it is negative.
    """
    if seconds is None:
        return None
    if seconds < 0:
        raise ValueError("Timeout value out of range")
    return round(seconds * _SECOND)


def _new_file(family: int, kind: int) -> OpenFile:
    if family in {real.AF_INET, real.AF_INET6} and kind in {real.SOCK_STREAM, real.SOCK_DGRAM}:
        file = StreamSocket(KERNEL.stack) if kind == real.SOCK_STREAM else DatagramSocket(KERNEL.stack)
        file.family = family
        return file
    if family == real.AF_UNIX and kind == real.SOCK_STREAM:
        return UnixSocket(KERNEL.stack)
    raise failure(errno.EAFNOSUPPORT)


def _socket_file(descriptor: int) -> OpenFile:
    file = KERNEL.find(descriptor)
    if not isinstance(file, InternetSocket | PipeEnd):
        raise failure(errno.ENOTSOCK)
    return file


def socketpair(family: int = real.AF_UNIX, type: int = real.SOCK_STREAM, proto: int = 0, /) -> tuple[Socket, Socket]:
    """Return two connected sockets."""
    if family != real.AF_UNIX or int(type) & ~_TYPE_FLAGS != real.SOCK_STREAM:
        raise failure(errno.EOPNOTSUPP)
    there, back = Pipe(), Pipe()
    ends = PipeEnd(back, there), PipeEnd(there, back)
    first, second = (Socket(family, type, proto, KERNEL.open(end)) for end in ends)
    return first, second


def duplicate(descriptor: int, /) -> int:
    """Return a second descriptor of the same socket."""
    return KERNEL.open(_socket_file(descriptor))


def set_default_timeout(seconds: float | None, /) -> None:
    """Set the timeout of new sockets."""
    Socket.default_timeout_ns = timeout_ns(seconds)


def get_default_timeout() -> float | None:
    """Return the timeout of new sockets."""
    value = Socket.default_timeout_ns
    return None if value is None else value / _SECOND


def install() -> None:
    """Replace the module `_socket`."""
    module: Any = types.ModuleType("_socket", real.__doc__)
    constants = {name: value for name, value in vars(real).items() if name[:1].isupper() and isinstance(value, int)}
    vars(module).update(constants)
    vars(module).update({name: vars(real)[name] for name in _PURE if hasattr(real, name)})
    vars(module).update(resolver.functions())
    Socket.__name__ = Socket.__qualname__ = "socket"
    Socket.__module__ = "_socket"
    module.socket = module.SocketType = Socket
    module.has_ipv6 = False
    module.socketpair, module.dup, module.close = socketpair, duplicate, KERNEL.close
    module.getdefaulttimeout, module.setdefaulttimeout = get_default_timeout, set_default_timeout
    sys.modules["_socket"] = module
