"""Replace the C module `_socket`, so that the standard `socket.py` runs on the simulated network.

The work is divided as on a real system. `Socket` plays the part of CPython: it converts arguments
and applies Python's timeouts. The protocol state is in an `OpenFile` of the simulated kernel: a
`StreamSocket` (TCP), a `DatagramSocket` (UDP), a `UnixSocket`, or a `PipeEnd` for `socketpair`.
Those files never block, so `Socket` first waits for them in virtual time with `wait_for`.
"""

import _socket as real
import errno
import os
import sys
import types
import warnings
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from simharness.processes.net import control_messages, socket_options
from simharness.processes.net.control_messages import ControlMessage
from simharness.processes.net.errors import failure
from simharness.processes.net.names import as_ipv6
from simharness.processes.net.open_file import READABLE, WRITABLE, OpenFile
from simharness.processes.net.socket_files import DatagramSocket, InternetSocket, StreamSocket
from simharness.processes.net.stream import Endpoint
from simharness.processes.program.guest import resolver
from simharness.processes.program.guest.blocking import block, now_ns
from simharness.processes.program.guest.kernel import KERNEL, Pipe, PipeEnd, wait_and_write, wait_for
from simharness.processes.program.guest.refusals import NotSimulatedError
from simharness.processes.program.guest.unix_sockets import UnixSocket, unix_address

_NS_PER_S: Final = 1_000_000_000
_CLOSED: Final = -1
_TYPE_FLAGS: Final = 0o2004000
"""SOCK_NONBLOCK and SOCK_CLOEXEC: flags that callers add to the socket type."""
_NONBLOCK: Final = 0o4000
_ERROR_QUEUE: Final = getattr(real, "MSG_ERRQUEUE", 0)
_UNCHANGED_MEMBERS: Final = (
    *("ntohs", "ntohl", "htons", "htonl", "inet_aton", "inet_ntoa", "inet_pton", "inet_ntop", "CMSG_LEN", "CMSG_SPACE"),
    *("error", "herror", "gaierror", "timeout", "CAPI"),
)
"""Members of the real module that have no effect on the system."""


def _refuse_urgent(flags: int) -> None:
    if flags & real.MSG_OOB:
        raise NotSimulatedError(errno.EOPNOTSUPP, "urgent data (MSG_OOB) is not simulated. Do without it")


class _Received(NamedTuple):
    """The result of a read. Only a datagram has a sender's address and control messages."""

    data: bytes
    address: Any = None
    control: tuple[ControlMessage, ...] = ()


class Socket:
    """Replaces `_socket.socket`.

    `_timeout_ns` is None to block, 0 not to block, or else the limit for each call. Duplicates of a
    socket share its `_file`, but have their own timeout. After `close` or `detach`, `_descriptor` is
    `_CLOSED` while `_file` stays set, so operations must get the file from `_require_open`.
    """

    __slots__ = ("_descriptor", "_family", "_file", "_kind", "_timeout_ns", "proto")

    default_timeout_ns: int | None = None

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:
        """Open a socket, or use the existing one with the descriptor `fileno`."""
        self._descriptor = _CLOSED
        self._timeout_ns = Socket.default_timeout_ns
        if fileno is None:
            family = int(real.AF_INET if family == -1 else family)
            kind = real.SOCK_STREAM if type == -1 else int(type)
            self._file = _new_file(family, kind & ~_TYPE_FLAGS)
            self._descriptor = KERNEL.open(self._file)
            if kind & _NONBLOCK:
                self._timeout_ns = 0
        else:
            self._file = _socket_file(fileno)
            self._descriptor = int(fileno)
        if self._timeout_ns is not None:
            self._file.is_blocking = False  # CPython implements timeouts on non-blocking descriptors
        self._family = self._file.family if isinstance(self._file, InternetSocket) else int(real.AF_UNIX)
        self._kind = int(real.SOCK_DGRAM if isinstance(self._file, DatagramSocket) else real.SOCK_STREAM)
        self.proto = max(int(proto), 0)

    def __del__(self) -> None:
        if getattr(self, "_descriptor", _CLOSED) != _CLOSED:
            warnings.warn(f"unclosed {self!r}", ResourceWarning, stacklevel=2, source=self)
            KERNEL.close(Socket.detach(self))  # unlike `close`, this does not wait for SO_LINGER

    # --- descriptor and timeout --------------------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return the descriptor, or -1 if the socket is closed."""
        return self._descriptor

    def close(self) -> None:
        """Close the descriptor. With SO_LINGER, closing the last descriptor waits for unsent data."""
        descriptor = self._descriptor
        self._descriptor = _CLOSED
        if descriptor == _CLOSED:
            return
        KERNEL.close(descriptor)
        file = self._file
        if isinstance(file, StreamSocket) and not file.references and (seconds := file.linger_seconds()):
            connection = file.connection
            if connection is not None and connection.unsent:
                block(lambda: not connection.unsent, now_ns() + seconds * _NS_PER_S)

    def detach(self) -> int:
        """Close the object, but leave the descriptor open."""
        descriptor = self._descriptor
        self._descriptor = _CLOSED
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
        return None if self._timeout_ns is None else self._timeout_ns / _NS_PER_S

    def gettimeout(self) -> float | None:
        """Return the timeout in seconds."""
        return self.timeout

    def settimeout(self, value: float | None, /) -> None:
        """Set the timeout in seconds. None waits without limit, and 0 does not wait."""
        self._timeout_ns = _to_timeout_ns(value)
        self._require_open().is_blocking = value is None

    def setblocking(self, flag: bool, /) -> None:
        """Set blocking mode without a timeout, or non-blocking mode."""
        self.settimeout(None if flag else 0.0)

    def getblocking(self) -> bool:
        """Return whether calls wait."""
        return self._timeout_ns != 0

    # --- addresses ---------------------------------------------------------------------------------------------------

    def bind(self, address: Any, /) -> None:
        """Bind to an address and a port."""
        file = self._require_internet_socket()
        if isinstance(file, UnixSocket):
            file.bind_path(os.fsdecode(address))
        else:
            file.bind(resolver.endpoint(address, self._family))

    def listen(self, backlog: int = 128, /) -> None:
        """Start to accept connections."""
        self._require_stream().listen(backlog)

    def getsockname(self) -> Any:
        """Return the socket's own address."""
        file = self._require_open()
        if isinstance(file, UnixSocket):
            return unix_address(file.path)
        return self._address_tuple(file.local) if isinstance(file, InternetSocket) else ""

    def getpeername(self) -> Any:
        """Return the address of the other side."""
        file = self._require_open()
        # Read `remote` for a Unix socket too, because that raises if it is not connected.
        remote = self._address_tuple(file.remote) if isinstance(file, InternetSocket) else ""
        return unix_address(file.remote_path) if isinstance(file, UnixSocket) else remote

    def _address_tuple(self, endpoint: Endpoint) -> tuple[Any, ...]:
        """Return an endpoint as the program sees it."""
        if self._family == real.AF_INET6:
            return as_ipv6(endpoint.address), endpoint.port, 0, 0
        return tuple(endpoint)

    def _accept(self) -> tuple[int, Any]:
        """Return a new connection's descriptor and remote address. `socket.py` calls this by name."""
        listening = self._require_stream()
        if listening.listener is None:
            raise failure(errno.EINVAL)
        wait_for(listening, READABLE, self._timeout_ns)
        accepted = listening.accept()
        assert accepted.connection is not None
        descriptor = KERNEL.open(accepted)
        if isinstance(accepted, UnixSocket):
            return descriptor, ""
        return descriptor, self._address_tuple(accepted.connection.remote)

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
        """Start or continue to connect, and return 0 or an errno. Immediate errors and timeouts raise."""
        file = self._require_internet_socket()
        if isinstance(file, DatagramSocket):
            file.connect(None if address[0] == "" else resolver.endpoint(address, self._family))
            return 0
        stream = self._require_stream()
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

    def _wait_until_connected(self, stream: StreamSocket, unfinished_errno: int) -> int:
        try:
            wait_for(stream, WRITABLE, self._timeout_ns)
        except BlockingIOError:  # SO_SNDTIMEO has passed
            return unfinished_errno
        return stream.finish_connect()

    # --- data --------------------------------------------------------------------------------------------------------

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Receive up to `size` bytes."""
        return self._receive(size, flags).data

    def recvfrom(self, size: int, flags: int = 0, /) -> tuple[bytes, Any]:
        """Receive up to `size` bytes, with the sender of a datagram."""
        received = self._receive(size, flags)
        return received.data, received.address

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
        data, address, _control = self._receive(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data), address

    def recvmsg(self, bufsize: int, ancbufsize: int = 0, flags: int = 0, /) -> tuple[bytes, list[Any], int, Any]:
        """Receive data, with the control messages that fit into `ancbufsize` bytes."""
        return self._receive_message(bufsize, ancbufsize, flags)

    def recvmsg_into(
        self, buffers: Iterable[Any], ancbufsize: int = 0, flags: int = 0, /
    ) -> tuple[int, list[Any], int, Any]:
        """Receive into several buffers."""
        views = [memoryview(buffer).cast("B") for buffer in buffers]
        data, control, result_flags, address = self._receive_message(sum(map(len, views)), ancbufsize, flags)
        start = 0
        for view in views:
            part = data[start : start + len(view)]
            view[: len(part)] = part
            start += len(part)
        return len(data), control, result_flags, address

    def _receive_message(self, size: int, control_size: int, flags: int) -> tuple[bytes, list[Any], int, Any]:
        data, address, control = self._receive(size, flags)
        fitting = control_messages.fit_into(control, control_size)
        result_flags = 0 if fitting == control else int(real.MSG_CTRUNC)
        return data, [tuple(message) for message in fitting], result_flags, address

    def _receive(self, size: int, flags: int) -> _Received:
        """Wait for data, and return it."""
        if size < 0:
            raise ValueError("negative buffersize in recv")
        _refuse_urgent(flags)
        file = self._require_open()
        is_peek = bool(flags & real.MSG_PEEK)
        if flags & _ERROR_QUEUE:  # it is always empty
            raise failure(errno.EAGAIN)
        if isinstance(file, StreamSocket) and file.connection is None:
            raise failure(errno.ENOTCONN)
        limit_ns = 0 if flags & real.MSG_DONTWAIT else self._timeout_ns
        wait_for(file, READABLE, limit_ns)
        if isinstance(file, DatagramSocket):
            datagram = file.receive(keep=is_peek)
            control = control_messages.received_messages(datagram, file.options)
            return _Received(datagram.data[:size], self._address_tuple(datagram.source), control)
        if is_peek and isinstance(file, PipeEnd) and file.source is not None:
            return _Received(bytes(file.source.data[:size]))
        data = file.read(size, keep=is_peek) if isinstance(file, StreamSocket) else file.read(size)
        # With a timeout, Python makes the descriptor non-blocking, and Linux then ignores MSG_WAITALL.
        waits_for_all = flags & real.MSG_WAITALL and limit_ns is None and not is_peek
        while waits_for_all and 0 < len(data) < size:
            try:
                wait_for(file, READABLE, None)
            except BlockingIOError:
                break
            chunk = file.read(size - len(data))
            if not chunk:
                break
            data += chunk
        return _Received(data)

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Send bytes, and return the count. Only a blocking socket without a timeout waits to send all."""
        _refuse_urgent(flags)
        limit_ns = 0 if flags & real.MSG_DONTWAIT else self._timeout_ns
        return wait_and_write(self._require_open(), memoryview(data).cast("B"), limit_ns)

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        """Send all bytes. The timeout applies to the whole call."""
        _refuse_urgent(flags)
        file = self._require_open()
        view = memoryview(data).cast("B")
        deadline_ns = None if self._timeout_ns is None else now_ns() + self._timeout_ns
        while True:
            try:
                wait_for(file, WRITABLE, None if deadline_ns is None else max(deadline_ns - now_ns(), 0))
            except BlockingIOError:
                if self._timeout_ns:  # no time was left, which `wait_for` treats as non-blocking
                    raise TimeoutError("timed out") from None
                raise
            view = view[file.write(view) :]
            if not view:
                return

    def sendto(self, data: Any, *arguments: Any) -> int:
        """Send one datagram. Arguments: optional flags, then the address."""
        file = self._require_open()
        if not isinstance(file, DatagramSocket):
            return self.send(data, *arguments[:-1])
        return file.send_to(bytes(data), resolver.endpoint(arguments[-1], self._family))

    def sendmsg(
        self, buffers: Iterable[Any], ancdata: Sequence[Any] = (), flags: int = 0, address: Any = None, /
    ) -> int:
        """Send several buffers as one."""
        control = [ControlMessage(level, kind, bytes(data)) for level, kind, data in ancdata]
        if not all(map(control_messages.is_simulated, control)):
            raise failure(errno.EOPNOTSUPP)
        data = b"".join(bytes(buffer) for buffer in buffers)
        file = self._require_open()
        if not isinstance(file, DatagramSocket):
            return self.send(data, flags)
        _refuse_urgent(flags)
        target = file.remote if address is None else resolver.endpoint(address, self._family)
        return file.send_to(data, target, control)

    def shutdown(self, how: int, /) -> None:
        """Close one direction or both."""
        file = self._require_open()
        if isinstance(file, StreamSocket):
            file.shut_down(reading=how != real.SHUT_WR, writing=how != real.SHUT_RD)
        elif isinstance(file, PipeEnd) and how != real.SHUT_RD:
            file.finish()

    # --- options -----------------------------------------------------------------------------------------------------

    def setsockopt(self, level: int, option: int, value: Any, optlen: int = 0, /) -> None:
        """Set an option. Raise `NotSimulatedError` if the simulator does not know the option."""
        file = self._require_open()
        if value is None:
            value = bytes(optlen)
        elif not isinstance(value, int):
            value = bytes(memoryview(value))
        file.set_option(self._option_name(level, option, value), value, KERNEL.stack.groups)

    def getsockopt(self, level: int, option: int, buflen: int = 0, /) -> int | bytes:
        """Return an option as a C int, or as bytes if `buflen` is given."""
        value = self._require_open().option(self._option_name(level, option))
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

    def _require_open(self) -> OpenFile:
        if self._descriptor == _CLOSED:
            raise failure(errno.EBADF)
        return self._file

    def _require_internet_socket(self) -> InternetSocket:
        file = self._require_open()
        if not isinstance(file, InternetSocket):
            raise failure(errno.EOPNOTSUPP)
        return file

    def _require_stream(self) -> StreamSocket:
        file = self._require_open()
        if not isinstance(file, StreamSocket):
            raise failure(errno.EOPNOTSUPP)
        return file


def _to_timeout_ns(seconds: float | None) -> int | None:
    """Return a timeout in nanoseconds.

    Raises:
        ValueError: If it is negative.
    """
    if seconds is None:
        return None
    if seconds < 0:
        raise ValueError("Timeout value out of range")
    return round(seconds * _NS_PER_S)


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
    there = Pipe()
    back = Pipe()
    ends = PipeEnd(back, there), PipeEnd(there, back)
    first, second = (Socket(family, type, proto, KERNEL.open(end)) for end in ends)
    return first, second


def duplicate(descriptor: int, /) -> int:
    """Return a second descriptor of the same socket."""
    return KERNEL.open(_socket_file(descriptor))


def set_default_timeout(seconds: float | None, /) -> None:
    """Set the timeout of new sockets."""
    Socket.default_timeout_ns = _to_timeout_ns(seconds)


def get_default_timeout() -> float | None:
    """Return the timeout of new sockets."""
    value = Socket.default_timeout_ns
    return None if value is None else value / _NS_PER_S


def install() -> None:
    """Replace the module `_socket`."""
    module: Any = types.ModuleType("_socket", real.__doc__)
    constants = {name: value for name, value in vars(real).items() if name[:1].isupper() and isinstance(value, int)}
    vars(module).update(constants)
    vars(module).update({name: vars(real)[name] for name in _UNCHANGED_MEMBERS if hasattr(real, name)})
    vars(module).update(resolver.functions())
    Socket.__name__ = "socket"
    Socket.__qualname__ = "socket"
    Socket.__module__ = "_socket"
    module.socket = module.SocketType = Socket
    module.has_ipv6 = False
    module.socketpair = socketpair
    module.dup = duplicate
    module.close = KERNEL.close
    module.getdefaulttimeout = get_default_timeout
    module.setdefaulttimeout = set_default_timeout
    sys.modules["_socket"] = module
