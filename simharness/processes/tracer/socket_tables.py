"""Generate the tables in `/proc/net` that list a machine's sockets (`proc_net(5)`).

`netstat`, `lsof` and psutil read these tables. `ss` falls back to them, because its netlink socket is
refused. To find a socket's process, they look for its inode number in `/proc/PID/fd`.

A *link* here is the target of `/proc/PID/fd/N`, such as `socket:[123]`. Each simulated socket is
backed by a real Unix socket, and together they are a *virtual file* (`virtual_files.py`).
"""

import _socket
import os
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from simharness.processes.net.names import ANY, as_ipv6
from simharness.processes.net.open_file import OpenFile
from simharness.processes.net.socket_files import DatagramSocket, StreamSocket
from simharness.processes.net.stack import Stack
from simharness.processes.net.stream import Connection, Endpoint, TcpState
from simharness.processes.tracer.processes import Processes
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.threads import USER_ID, Thread
from simharness.processes.tracer.virtual_files import VirtualFiles, guest_socket, link_of

_INTERNET_COLUMNS: Final = "st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode"
_ADDRESS_COLUMNS: Final[dict[int, str]] = {
    socket.AF_INET: "local_address rem_address  ",
    socket.AF_INET6: "local_address                         remote_address                       ",
}
"""`lsof` ignores a table whose columns have other names."""
_UNIX_COLUMNS: Final = "Num       RefCount Protocol Flags    Type St Inode Path"
_UNIX_LISTENER_FLAG: Final = 0x10000  # __SO_ACCEPTCON
_UNIX_UNCONNECTED: Final = 1  # SS_UNCONNECTED
_UNIX_CONNECTED: Final = 3  # SS_CONNECTED
_NO_REMOTE: Final = Endpoint(ANY, 0)
_NO_INODE: Final = 0


class _State(IntEnum):
    """The TCP states, as Linux numbers them. A UDP socket is ESTABLISHED if it is connected, and else CLOSE."""

    ESTABLISHED = 1
    SYN_SENT = 2
    SYN_RECV = 3
    FIN_WAIT1 = 4
    FIN_WAIT2 = 5
    TIME_WAIT = 6
    CLOSE = 7
    CLOSE_WAIT = 8
    LAST_ACK = 9
    LISTEN = 10
    CLOSING = 11


_STATES_UNLESS_OPEN: Final = {
    TcpState.CONNECTING: _State.SYN_SENT,
    TcpState.ACCEPTING: _State.SYN_RECV,
    TcpState.CLOSED: _State.CLOSE,
}


class _Row(NamedTuple):
    """A TCP or UDP socket. For a listener, `unread` counts the connections that wait to be accepted."""

    family: int
    local: Endpoint
    remote: Endpoint
    state: _State
    unsent: int
    unread: int
    inode: int


class _OpenSocket(NamedTuple):
    """A socket that a guest has open, with one of its descriptors and its simulated inode number."""

    thread: Thread
    descriptor: int
    inode: int


@dataclass(frozen=True)
class SocketTables:
    """The sockets of one machine."""

    disk: PeerDisk
    processes: Processes
    stack: Stack
    virtual_files: VirtualFiles
    guest_name: Callable[[str | bytes], bytes]
    """Translates the real address of a Unix socket."""

    def _open_sockets(self) -> dict[str, _OpenSocket]:
        """Return the sockets of all processes of the machine, by link.

        A socket without a simulated inode number gets one here, so the order must be deterministic.
        """
        # The tracer does not see `close`, so look for closed sockets first.
        self.virtual_files.update()
        sockets: dict[str, _OpenSocket] = {}
        for process in self.processes.alive:
            owner = process.threads[0]
            for descriptor in map(int, sorted(os.listdir(f"/proc/{owner.tid}/fd"))):  # noqa: PTH208  # we need only names
                link = link_of(owner, descriptor)
                if link.startswith("socket:") and link not in sockets:
                    status = os.stat(f"fd/{descriptor}", dir_fd=process.directory)
                    sockets[link] = _OpenSocket(owner, descriptor, self.disk.record(status).number)
        return sockets

    def _simulated_files(self) -> dict[OpenFile, int]:
        """Return the machine's simulated files, each with its inode number."""
        sockets = self._open_sockets()
        return {
            virtual.file: sockets[link].inode for link, virtual in self.virtual_files.by_link.items() if link in sockets
        }

    def format_tcp_table(self, family: int) -> str:
        """Return `/proc/net/tcp` or `/proc/net/tcp6`."""
        rows = []
        owned: dict[Connection, None] = {}
        for file, inode in self._simulated_files().items():
            if not isinstance(file, StreamSocket):
                continue
            if file.listener is not None:
                rows.append(
                    _Row(file.family, file.local, _NO_REMOTE, _State.LISTEN, 0, len(file.listener.waiting), inode)
                )
            elif file.connection is not None:
                owned[file.connection] = None
                rows.append(_connection_row(file.connection, file.family, inode))
        # A connection has no socket before `accept` or after `close`.
        for connection in self.stack.connections():
            if connection not in owned:
                address_family = socket.AF_INET6 if ":" in connection.local.address else socket.AF_INET
                rows.append(_connection_row(connection, address_family, _NO_INODE))
        return _format_table([row for row in rows if row.state is not _State.CLOSE], family)

    def format_udp_table(self, family: int) -> str:
        """Return `/proc/net/udp` or `/proc/net/udp6`."""
        rows = []
        for file, inode in self._simulated_files().items():
            if isinstance(file, DatagramSocket) and file.local.port:
                port = file.port()
                state = _State.CLOSE if port.remote is None else _State.ESTABLISHED
                rows.append(
                    _Row(file.family, file.local, port.remote or _NO_REMOTE, state, 0, port.queued_bytes(), inode)
                )
        return _format_table(rows, family)

    def format_unix_table(self) -> str:
        """Return `/proc/net/unix`, without the sockets that back virtual files. Linux shows a zero byte as `@`."""
        lines = [f"{_UNIX_COLUMNS}\n"]
        for link, (owner, descriptor, inode) in self._open_sockets().items():
            if link in self.virtual_files.by_link:
                continue
            with guest_socket(owner, descriptor) as sock:
                kind = sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
                flags = _UNIX_LISTENER_FLAG if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) else 0
                state = _UNIX_CONNECTED if _is_connected(sock) else _UNIX_UNCONNECTED
                path = self.guest_name(sock.getsockname()).replace(b"\0", b"@").decode(errors="replace")
            status = f"{flags:08X} {kind:04X} {state:02X}"
            line = f"{0:016}: 00000002 00000000 {status} {inode:5} {path}"
            lines.append(f"{line.rstrip()}\n")
        return "".join(lines)


def _connection_row(connection: Connection, family: int, inode: int) -> _Row:
    state = _state_of(connection)
    return _Row(family, connection.local, connection.remote, state, connection.unsent, connection.unread, inode)


def _state_of(connection: Connection) -> _State:
    if connection.state is not TcpState.OPEN:
        return _STATES_UNLESS_OPEN[connection.state]
    if connection.can_write:
        return _State.CLOSE_WAIT if connection.fin_received else _State.ESTABLISHED
    if not connection.closed_first:
        return _State.CLOSE if connection.is_fin_acknowledged else _State.LAST_ACK
    if connection.fin_received:
        return _State.TIME_WAIT if connection.is_fin_acknowledged else _State.CLOSING
    return _State.FIN_WAIT2 if connection.is_fin_acknowledged else _State.FIN_WAIT1


def _format_table(rows: list[_Row], family: int) -> str:
    """Format the rows of one address family. They are sorted, because a snapshot reorders the virtual files."""
    lines = [f"  sl  {_ADDRESS_COLUMNS[family]} {_INTERNET_COLUMNS}\n"]
    for slot, row in enumerate(sorted(row for row in rows if row.family == family)):
        ends = f"{_format_endpoint(row.local, family)} {_format_endpoint(row.remote, family)}"
        queues = f"{row.unsent:08X}:{row.unread:08X}"
        # The timer, the retransmissions, the unanswered probes and the kernel's address are all zero.
        # The last three columns are the reference count, that address, and the number of dropped packets.
        details = f"00:00000000 00000000 {USER_ID:5} {0:8} {row.inode} 1 {0:016} 0"
        lines.append(f"{slot:4}: {ends} {row.state:02X} {queues} {details}\n")
    return "".join(lines)


def _format_endpoint(endpoint: Endpoint, family: int) -> str:
    """Format an address as Linux does: as 32-bit words in the byte order of the CPU."""
    packed = socket.inet_pton(family, as_ipv6(endpoint.address) if family == socket.AF_INET6 else endpoint.address)
    words = struct.iter_unpack("I", packed)
    return "".join(f"{word:08X}" for (word,) in words) + f":{endpoint.port:04X}"


def _is_connected(sock: _socket.socket) -> bool:
    try:
        sock.getpeername()
    except OSError:
        return False
    return True
