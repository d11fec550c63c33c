"""TCP and UDP sockets with the semantics of Linux, on top of the simulated network `Stack`.

These classes hold the state behind a descriptor, and decide which errno a call gets. Python programs
reach them through `program/guest/sockets.py`, and executables through `tracer/calls/sockets.py`.
No method blocks: an operation that would block raises EAGAIN, and the caller waits for `readiness`.
"""

import _socket as real
import errno
from collections.abc import Callable, Sequence
from typing import Final, Self

from simharness.processes.net.bound_ports import Binding, DatagramPort, Listener, PortTable, ReceivedDatagram
from simharness.processes.net.control_messages import ControlMessage, read_control
from simharness.processes.net.errors import failure
from simharness.processes.net.multicast import MulticastGroups
from simharness.processes.net.names import (
    ANY,
    ANY6,
    ANY_OF_BOTH,
    ETHERNET_INDEX,
    ETHERNET_MTU,
    LOOPBACK,
    LOOPBACK6,
    LOOPBACK_INDEX,
    LOOPBACK_MTU,
    WILDCARDS,
    interface_index,
    is_loopback,
    is_multicast,
    is_to_all,
    pack_address,
)
from simharness.processes.net.open_file import ENDED, FAILED, HUNG_UP, READABLE, WRITABLE, OpenFile
from simharness.processes.net.socket_options import OptionValues, may_fragment_to, pair_of, tcp_options, value_of
from simharness.processes.net.stack import Stack
from simharness.processes.net.stream import Connection, Endpoint, TcpState

UNBOUND: Final = Endpoint(ANY, 0)
_MAX_DATAGRAM: Final = 65_507
_IPV4_HEADERS: Final = 28
_IPV6_HEADERS: Final = 48
"""Bytes of the IP and UDP headers, which count towards the MTU."""
_MAX_SEGMENTS: Final = 64
"""How many datagrams one call can send with UDP_SEGMENT."""


def _destination(remote: Endpoint) -> Endpoint:
    """Return where a connection or a datagram goes. A wildcard means this machine."""
    return Endpoint({ANY: LOOPBACK, ANY_OF_BOTH: LOOPBACK6}.get(remote.address, remote.address), remote.port)


class InternetSocket(OpenFile):
    """Common parts of TCP and UDP sockets: a bound port and options."""

    def __init__(self, stack: Stack, ports: PortTable) -> None:
        super().__init__()
        self.stack = stack
        self.family = int(real.AF_INET)
        self._ports = ports
        self._binding: Binding | None = None

    @property
    def local(self) -> Endpoint:
        """The socket's own address."""
        return UNBOUND if self._binding is None else self._binding.local

    @property
    def remote(self) -> Endpoint:
        """The address of the other side.

        Raises:
            OSError: ENOTCONN.
        """
        raise failure(errno.ENOTCONN)

    def bind(self, local: Endpoint) -> None:
        """Bind to a port.

        Raises:
            OSError: EINVAL, EADDRINUSE or EADDRNOTAVAIL.
        """
        if self._binding is not None:
            raise failure(errno.EINVAL)
        if self.family == real.AF_INET6 and local.address in WILDCARDS:
            local = Endpoint(ANY6 if self.options.get("IPV6_V6ONLY") else ANY_OF_BOTH, local.port)
        if self.options.get("IPV6_V6ONLY") and ":" not in local.address:
            raise failure(errno.EINVAL)
        is_own = local.address in WILDCARDS or self.stack.is_local(local.address)
        if not is_own and not is_to_all(local.address):
            raise failure(errno.EADDRNOTAVAIL)
        self._binding = self._ports.bind(local, shared=self._shares_port())

    def _shares_port(self) -> bool:
        return bool(self.options.get("SO_REUSEPORT"))

    def take_error(self) -> int:
        """Return the pending errno and clear it (SO_ERROR)."""
        return 0

    def set_option(self, name: str, value: int | bytes, groups: MulticastGroups) -> None:
        """Set an option. Options of another protocol fail with ENOPROTOOPT."""
        if name.startswith("IPV6_") and self.family != real.AF_INET6:
            raise failure(errno.ENOPROTOOPT)
        if name.startswith("TCP_") and not isinstance(self, StreamSocket):
            raise failure(errno.ENOPROTOOPT)
        if name.startswith("UDP_") and not isinstance(self, DatagramSocket):
            raise failure(errno.ENOPROTOOPT)
        super().set_option(name, value, groups)

    def option(self, name: str) -> int | bytes:
        """Return the value of an option, including read-only options such as SO_TYPE."""
        is_stream = isinstance(self, StreamSocket)
        match name:
            case "SO_ERROR":
                return self.take_error()
            case "SO_TYPE":
                return int(real.SOCK_STREAM if is_stream else real.SOCK_DGRAM)
            case "SO_DOMAIN":
                return self.family
            case "SO_PROTOCOL" if self.family == real.AF_UNIX:
                return 0
            case "SO_PROTOCOL":
                return int(real.IPPROTO_TCP if is_stream else real.IPPROTO_UDP)
            case "SO_ACCEPTCONN":
                return int(isinstance(self, StreamSocket) and self.listener is not None)
        return super().option(name)

    def _ensure_bound(self) -> Endpoint:
        if self._binding is None:
            self.bind(UNBOUND)
        return self.local

    def close(self) -> None:
        """Release the port, and leave all multicast groups."""
        self.stack.groups.leave_all(self)
        if self._binding is not None:
            self._ports.release(self._binding)
            self._binding = None


class StreamSocket(InternetSocket):
    """A TCP socket. The Unix stream sockets of Python programs are built on it too.

    A new socket has neither a `listener` nor a `connection`, and no socket has both. Connecting takes
    two steps: `connect` starts the handshake, and `finish_connect` collects its result. After each
    change to the connection, the stack must be notified, so that it sends the resulting segments.
    """

    def __init__(self, stack: Stack, connection: Connection | None = None) -> None:
        super().__init__(stack, stack.tcp_ports)
        self.connection = connection
        self.listener: Listener | None = None
        self.is_connect_pending = False
        """True from `connect` until `finish_connect` has reported the result. Reading SO_ERROR does not clear it."""
        self._is_read_shut_down = False
        self._forwarded_from: str | None = None
        """The local address that the program connected to, if that port is forwarded to another machine."""

    @property
    def local(self) -> Endpoint:
        """The socket's own address."""
        return super().local if self.connection is None else self._as_seen_by_program(self.connection.local)

    @property
    def remote(self) -> Endpoint:
        """The address of the other side."""
        if self.connection is None or self.connection.state is not TcpState.OPEN:
            raise failure(errno.ENOTCONN)
        return self._as_seen_by_program(self.connection.remote)

    def _as_seen_by_program(self, end: Endpoint) -> Endpoint:
        """Return an end of the connection as the program sees it."""
        return end if self._forwarded_from is None else Endpoint(self._forwarded_from, end.port)

    def bind(self, local: Endpoint) -> None:
        """Bind to a port. If a connection still uses the port, this needs SO_REUSEADDR or SO_REUSEPORT."""
        may_reuse = bool(self.options.get("SO_REUSEADDR")) or self._shares_port()
        if local.port and not may_reuse and self.stack.is_port_busy(local):
            raise failure(errno.EADDRINUSE)
        super().bind(local)

    def watch(self, on_ready: Callable[[], None]) -> None:
        """Watch the socket, which already has a connection if it was accepted."""
        super().watch(on_ready)
        if self.connection is not None:
            self.connection.on_ready = on_ready

    def apply_options(self) -> None:
        """Pass the options to the connection."""
        if self.connection is not None and self.options:
            self.connection.options = tcp_options(self.options)
            self.stack.update(self.connection)

    def progress(self) -> tuple[int, int] | None:
        """Return how much has arrived, and how much was acknowledged."""
        if self.listener is not None:
            return self.listener.arrivals, 0
        return (0, 0) if self.connection is None else self.connection.progress

    def unread(self) -> int:
        """Return how many bytes have arrived."""
        return 0 if self.connection is None else self.connection.unread

    def unsent(self) -> int:
        """Return how many bytes are not acknowledged."""
        return 0 if self.connection is None else self.connection.unsent

    def is_quiet(self) -> bool:
        """Tell whether the connection is idle, as most connections of a server are."""
        return self.connection is not None and not self._is_read_shut_down and self.connection.is_quiet()

    def readiness(self) -> int:
        """Return the readiness flags, as Linux reports them."""
        if self.listener is not None:
            return READABLE if self.listener.waiting else 0
        if self.connection is None:
            return WRITABLE | HUNG_UP
        connection = self.connection
        if connection.state is TcpState.CONNECTING:
            return 0
        if connection.state is TcpState.CLOSED:
            return READABLE | WRITABLE | ENDED | HUNG_UP | (FAILED if connection.error else 0)
        flags = READABLE if connection.unread else 0
        if connection.fin_received or self._is_read_shut_down:
            flags |= READABLE | ENDED | (0 if connection.can_write else HUNG_UP)
        if connection.has_room or not connection.can_write:
            flags |= WRITABLE
        return flags

    def listen(self, backlog: int) -> None:
        """Start to accept connections."""
        if self.connection is not None:
            raise failure(errno.EINVAL)
        if self.listener is None:
            self.listener = self.stack.listen(self._ensure_bound(), backlog)
            self.listener.on_ready = self.on_ready
        self.listener.backlog = max(backlog, 0)

    def accept(self) -> Self:
        """Return the first waiting connection."""
        if self.listener is None:
            raise failure(errno.EINVAL)
        if not self.listener.waiting:
            raise failure(errno.EAGAIN)
        accepted = type(self)(self.stack, self.listener.waiting.popleft())
        accepted.family = self.family
        accepted.options.update(self.options)
        accepted.timeouts_ns.update(self.timeouts_ns)
        accepted.apply_options()
        return accepted

    def connect(self, remote: Endpoint) -> None:
        """Start to connect, unless an attempt is pending. `finish_connect` tells how the attempt has ended.

        Raises:
            OSError: EISCONN, also if the connection has ended since; ENETUNREACH.
        """
        if self.is_connect_pending:
            return
        if self.listener is not None or self.connection is not None:
            raise failure(errno.EISCONN)
        remote = _destination(remote)
        self.connection = self.stack.connect(self._ensure_bound(), remote)
        self.connection.on_ready = self.on_ready
        self._forwarded_from = None if self.connection.remote == remote else remote.address
        self.is_connect_pending = True
        self.apply_options()
        self.stack.on_change()

    def finish_connect(self) -> int:
        """Return the result of the pending `connect`: 0, an errno, or EALREADY while it is in progress.

        After a failure, the socket can connect again. As on Linux, a second non-blocking `connect`
        returns the result of the first call, and only a third call fails with EISCONN.
        """
        connection = self.connection
        if connection is not None and connection.state is TcpState.CONNECTING:
            return errno.EALREADY
        self.is_connect_pending = False
        if connection is not None and connection.state is not TcpState.CLOSED:
            return 0
        error = self.take_error()
        self.connection = None
        return error or errno.ECONNABORTED  # SO_ERROR or another thread may have consumed the error

    def take_error(self) -> int:
        """Return the pending errno and clear it (SO_ERROR)."""
        return 0 if self.connection is None else self.connection.take_error()

    def read(self, size: int, *, keep: bool = False) -> bytes:
        """Return received bytes. They stay in the buffer if `keep` is true. An empty result means the end of the stream."""
        connection = self._require_connection()
        if not connection.unread:
            if connection.fin_received:  # the end of the stream came before any error
                return b""
            error = connection.take_error()
            if error:
                raise failure(error)
            if connection.state is TcpState.OPEN and not self._is_read_shut_down:
                raise failure(errno.EAGAIN)
            return b""
        if keep:
            return connection.peek(size)
        data = connection.read(size)
        self._notify_stack(connection)
        return data

    def write(self, data: memoryview) -> int:
        """Send bytes, and return how many fitted into the buffer."""
        connection = self._require_connection()
        error = connection.take_error()
        if error or not connection.can_write:
            raise failure(error or errno.EPIPE)
        count = connection.write(data)
        if data and not count:
            raise failure(errno.EAGAIN)
        self._notify_stack(connection)
        return count

    def shut_down(self, *, reading: bool, writing: bool) -> None:
        """Close one direction or both."""
        if self.listener is not None and reading:
            self._stop_listening()
            return
        connection = self._require_connection()
        if connection.state is TcpState.CLOSED and self.family != real.AF_UNIX:
            raise failure(errno.ENOTCONN)
        self._is_read_shut_down |= reading
        if writing:
            connection.finish()
        self._notify_stack(connection)

    def close(self) -> None:
        """Close the socket. Written bytes are still sent, unless unread data or an SO_LINGER of 0 causes a reset."""
        if self.listener is not None:
            self._stop_listening()
        if self.connection is not None:
            self.connection.close(discard=self.linger_seconds() == 0)
            self._notify_stack(self.connection)
        super().close()

    def linger_seconds(self) -> int | None:
        """Return the SO_LINGER timeout, or None if it is off. With 0, closing resets the connection."""
        is_on, seconds = pair_of(self.options, "SO_LINGER")
        return seconds if is_on else None

    def _stop_listening(self) -> None:
        assert self.listener is not None
        self.stack.close_listener(self.listener)
        self.listener = None

    def _require_connection(self) -> Connection:
        if self.connection is None or self.connection.state is TcpState.CONNECTING:
            raise failure(errno.ENOTCONN)
        return self.connection

    def _notify_stack(self, connection: Connection) -> None:
        self.stack.update(connection)
        self.stack.on_change()


class DatagramSocket(InternetSocket):
    """A UDP socket. It gets a port when it binds, connects or first sends."""

    def __init__(self, stack: Stack) -> None:
        super().__init__(stack, stack.udp_ports)
        self._port: DatagramPort | None = None
        self._remote: Endpoint | None = None

    @property
    def local(self) -> Endpoint:
        """The local address. Connecting resolves a wildcard, which libc uses to find its source address."""
        bound = super().local
        if self._remote is None or bound.address not in WILDCARDS:
            return bound
        return Endpoint(self._remote.address if is_loopback(self._remote.address) else self.stack.address, bound.port)

    @property
    def remote(self) -> Endpoint:
        """The address that the socket is connected to."""
        return super().remote if self._remote is None else self._remote

    def readiness(self) -> int:
        """Return the readiness flags."""
        return WRITABLE | (READABLE if self._port is not None and self._port.waiting else 0)

    def bind(self, local: Endpoint) -> None:
        """Bind to a port and receive datagrams there."""
        super().bind(local)
        self._port = self.stack.open_port(self.local)
        self._port.remote = self._remote
        self._port.on_ready = self.on_ready
        self.apply_options()

    def _shares_port(self) -> bool:
        return super()._shares_port() or bool(self.options.get("SO_REUSEADDR"))

    def apply_options(self) -> None:
        """Set the size of the receive buffer."""
        if self._port is not None:
            self._port.capacity = int(value_of(self.options, "SO_RCVBUF"))

    def progress(self) -> tuple[int, int]:
        """Return how many datagrams have arrived. There is always room."""
        return 0 if self._port is None else self._port.arrivals, 0

    def unread(self) -> int:
        """Return the size of the oldest datagram."""
        if self._port is None or not self._port.waiting:
            return 0
        return len(self._port.waiting[0].data)

    def port(self) -> DatagramPort:
        """Return the socket's port. It is bound now if it has none."""
        self._ensure_bound()
        assert self._port is not None
        return self._port

    def connect(self, remote: Endpoint | None) -> None:
        """Send to `remote` by default, and receive only from it. None disconnects the socket."""
        self._remote = None if remote is None else _destination(remote)
        self.port().remote = self._remote

    def receive(self, *, keep: bool = False) -> ReceivedDatagram:
        """Return the oldest datagram."""
        if self._port is None or not self._port.waiting:
            raise failure(errno.EAGAIN)
        return self._port.waiting[0] if keep else self._port.waiting.popleft()

    def send_to(self, data: bytes, target: Endpoint, control: Sequence[ControlMessage] = ()) -> int:
        """Send one datagram, or several with UDP_SEGMENT.

        Raises:
            OSError: EMSGSIZE, ENETUNREACH, EACCES for a broadcast without SO_BROADCAST, or EINVAL or
                ENODEV for a bad control message.
        """
        if len(data) > _MAX_DATAGRAM:
            raise failure(errno.EMSGSIZE)
        local = self.port().local
        target = _destination(target)
        source, overrides = read_control(control, self.family, target.address)
        options = self.options | overrides
        if source.interface:
            options |= self._options_for_interface(source.interface, target.address)
        if source.address not in WILDCARDS:
            self._check_source_address(source.address, target.address)
            local = Endpoint(source.address, local.port)
        for datagram in self._split(data, target.address, options):
            self.stack.send(local, datagram, target, options)
        self.stack.on_change()
        return len(data)

    def _options_for_interface(self, interface: int, target: str) -> OptionValues:
        """Return the options that send a datagram through this interface, or raise if it does not lead to `target`."""
        addresses = {LOOPBACK_INDEX: LOOPBACK, ETHERNET_INDEX: self.stack.address}
        if interface not in addresses:
            raise failure(errno.ENODEV)
        if is_multicast(target):
            return {"IP_MULTICAST_IF": pack_address(addresses[interface])}
        if interface != interface_index(target):
            raise failure(errno.ENETUNREACH)
        return {}

    def _check_source_address(self, source: str, target: str) -> None:
        if not self.stack.is_local(source):
            raise failure(errno.EINVAL if ":" in source else errno.ENETUNREACH)
        if is_loopback(source) and not self.stack.is_local(target) and not is_multicast(target):
            raise failure(errno.EINVAL)

    def _split(self, data: bytes, target: str, options: OptionValues) -> list[bytes]:
        """Return the datagrams that carry `data`, or raise if they are too large for the interface."""
        mtu = LOOPBACK_MTU if self.stack.is_local(target) else ETHERNET_MTU
        max_unfragmented = mtu - (_IPV6_HEADERS if ":" in target else _IPV4_HEADERS)
        segment_size = int(value_of(options, "UDP_SEGMENT"))
        if segment_size and data:
            segments = [data[start : start + segment_size] for start in range(0, len(data), segment_size)]
            if len(segments[0]) > max_unfragmented or len(segments) > _MAX_SEGMENTS:
                raise failure(errno.EINVAL)
            return segments
        if len(data) > max_unfragmented and not may_fragment_to(target, options):
            raise failure(errno.EMSGSIZE)
        return [data]

    def read(self, size: int) -> bytes:
        """Return a datagram. Bytes beyond `size` are lost."""
        return self.receive().data[:size]

    def write(self, data: memoryview) -> int:
        """Send a datagram to the connected address."""
        return self.send_to(bytes(data), self.remote)

    def close(self) -> None:
        """Stop receiving, and release the port."""
        if self._port is not None:
            self.stack.close_port(self._port)
            self._port = None
        super().close()
