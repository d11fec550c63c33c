"""The ports of a simulated machine.

`PortTable` decides which socket may bind which port. `Listener` and `DatagramPort` are the queues
behind a bound port: `stack.py` fills them, and the sockets in `socket_files.py` drain them.
"""

import errno
from collections import deque
from collections.abc import Callable  # noqa: TC003  # it is loaded anyway
from typing import Final, NamedTuple

from simharness.processes.net.errors import failure
from simharness.processes.net.names import overlap
from simharness.processes.net.segments import DEFAULT_HOP_LIMIT
from simharness.processes.net.stream import Connection, Endpoint

_FIRST_EPHEMERAL_PORT: Final = 32_768
_EPHEMERAL_PORTS: Final = 28_232
"""Number of ports for sockets that are not bound explicitly, as on Linux."""
_DATAGRAM_BUFFER: Final = 212_992
"""Bytes of datagrams that a port can buffer, as on Linux. Further datagrams are lost."""


class Listener:
    """A port that accepts connections. `waiting` holds those that the program has not accepted yet."""

    def __init__(self, local: Endpoint, backlog: int) -> None:
        self.local = local
        self.backlog = backlog
        self.arrivals = 0
        """How many connections were ever queued. Edge-triggered epoll watches this count."""
        self.waiting: deque[Connection] = deque()
        self.on_ready: Callable[[], None] = lambda: None
        """The `on_ready` of its socket."""

    def add(self, connection: Connection) -> None:
        """Queue a connection whose handshake is complete."""
        self.waiting.append(connection)
        self.arrivals += 1
        self.on_ready()


class ReceivedDatagram(NamedTuple):
    """A datagram, with what the receiver can learn about it."""

    data: bytes
    source: Endpoint
    local_address: str
    """The address of this machine at which it arrived."""
    destination: str
    """The address that it was sent to. It differs from `local_address` for a broadcast or multicast."""
    traffic_class: int = 0
    hop_limit: int = DEFAULT_HOP_LIMIT


class DatagramPort:
    """A bound UDP port: received datagrams, oldest first."""

    def __init__(self, local: Endpoint) -> None:
        self.local = local
        self.arrivals = 0
        """How many datagrams were ever queued. Edge-triggered epoll watches this count."""
        self.capacity = _DATAGRAM_BUFFER
        self.remote: Endpoint | None = None
        """If set, datagrams from other addresses are dropped."""
        self.waiting: deque[ReceivedDatagram] = deque()
        self.on_ready: Callable[[], None] = lambda: None
        """The `on_ready` of its socket."""

    def queued_bytes(self) -> int:
        """Return the total size of the waiting datagrams."""
        return sum(len(datagram.data) for datagram in self.waiting)

    def receive(self, datagram: ReceivedDatagram) -> None:
        """Store a datagram if there is room."""
        if self.remote in {None, datagram.source} and self.queued_bytes() < self.capacity:
            self.waiting.append(datagram)
            self.arrivals += 1
            self.on_ready()


class Binding(NamedTuple):
    """An address and a port that belong to one socket. If `shared`, other sockets that also share may use the same port."""

    local: Endpoint
    shared: bool


class PortTable:
    """The bound ports of one protocol."""

    def __init__(self, now_ns: int) -> None:
        self._bindings: dict[int, list[Binding]] = {}
        # Start from the time in milliseconds, so that a restarted machine picks different ports.
        self._next_ephemeral_offset = now_ns // 1_000_000 % _EPHEMERAL_PORTS

    def bind(self, local: Endpoint, *, shared: bool) -> Binding:
        """Bind to a port. Port 0 means any free one.

        Raises:
            OSError: EADDRINUSE, if another socket has the port or no port is free.
        """
        if local.port == 0:
            local = Endpoint(local.address, self._free_port())
        for other in self._bindings.get(local.port, ()):
            if overlap(local.address, other.local.address) and not (shared and other.shared):
                raise failure(errno.EADDRINUSE)
        binding = Binding(local, shared)
        self._bindings.setdefault(local.port, []).append(binding)
        return binding

    def release(self, binding: Binding) -> None:
        """Release a port."""
        bindings = self._bindings[binding.local.port]
        bindings.remove(binding)
        if not bindings:
            del self._bindings[binding.local.port]

    def _free_port(self) -> int:
        for _ in range(_EPHEMERAL_PORTS):
            port = _FIRST_EPHEMERAL_PORT + self._next_ephemeral_offset
            self._next_ephemeral_offset = (self._next_ephemeral_offset + 1) % _EPHEMERAL_PORTS
            if port not in self._bindings:
                return port
        raise failure(errno.EADDRINUSE)
