"""Save Unix sockets for a snapshot, and recreate them with their connections and unread data.

Unlike TCP and UDP sockets, Unix sockets are real kernel objects. `sock_diag(7)` reveals how they
are connected. A copy is built with ordinary calls such as `bind`, `connect` and `send`, and a state
that these cannot reproduce exactly makes us refuse the snapshot.

In this module, *peer* means the other end of a connection.
"""

import os
import select
import socket
import stat
from collections.abc import Iterator
from contextlib import chdir, contextmanager, suppress
from typing import Final

from simharness.processes.tracer.abi import unix_diag
from simharness.processes.tracer.abi.c_types import INT, UINT, aligned
from simharness.processes.tracer.abi.ioctl import TIOCOUTQ
from simharness.processes.tracer.abi.netlink import NLM_F_REQUEST, NLMSG_ERROR, NlMsgHdr
from simharness.processes.tracer.abi.socket import MSG_DONTWAIT, MSG_PEEK, SO_PEEK_OFF, Ucred
from simharness.processes.tracer.abi.time import Timeval
from simharness.processes.tracer.abi.unix_diag import NlAttr, UnixDiagMsg, UnixDiagReq, UnixDiagRqlen, UnixDiagVfs
from simharness.processes.tracer.shared.peer_disk import key_of
from simharness.processes.tracer.snapshots.contents import Store
from simharness.processes.tracer.snapshots.descriptions import (
    BYTE,
    Description,
    FoundFile,
    Rebuild,
    borrowed,
    own_path,
    queued,
    readiness,
)
from simharness.processes.tracer.snapshots.disks import SavedDisk
from simharness.processes.tracer.snapshots.guest_calls import call_in

_BUFFER_SIZE_OPTIONS: Final = (socket.SO_SNDBUF, socket.SO_RCVBUF)
_COPIED_OPTIONS: Final = (
    *_BUFFER_SIZE_OPTIONS,
    socket.SO_SNDTIMEO,
    socket.SO_RCVTIMEO,
    socket.SO_RCVLOWAT,
    socket.SO_LINGER,
    socket.SO_PRIORITY,
    socket.SO_REUSEADDR,
    socket.SO_REUSEPORT,
    socket.SO_KEEPALIVE,
    socket.SO_BROADCAST,
    socket.SO_OOBINLINE,
    socket.SO_DONTROUTE,
)
_MAX_OPTION_BYTES: Final = Timeval.SIZE
_MAX_REPLY_BYTES: Final = 1024
_ANY_COOKIE: Final = (0xFF,) * 8


def _query_sock_diag(inode: int) -> dict[int, bytes] | None:
    """Return a socket's attributes by type, or None if the kernel does not support the query."""
    show = unix_diag.UDIAG_SHOW_VFS | unix_diag.UDIAG_SHOW_PEER | unix_diag.UDIAG_SHOW_RQLEN
    request = UnixDiagReq(sdiag_family=socket.AF_UNIX, udiag_ino=inode, udiag_show=show, udiag_cookie=_ANY_COOKIE)
    size = NlMsgHdr.SIZE + request.SIZE
    header = NlMsgHdr(len=size, type=unix_diag.SOCK_DIAG_BY_FAMILY, flags=NLM_F_REQUEST, seq=0, pid=0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, unix_diag.NETLINK_SOCK_DIAG) as kernel:
        kernel.send(bytes(header) + bytes(request))
        reply = kernel.recv(_MAX_REPLY_BYTES)
    if NlMsgHdr.unpack(reply).type == NLMSG_ERROR:
        return None
    attributes = {}
    rest = reply[NlMsgHdr.SIZE + UnixDiagMsg.SIZE :]
    while rest:
        attribute = NlAttr.unpack(rest)
        attributes[attribute.type] = rest[NlAttr.SIZE : attribute.len]
        rest = rest[aligned(attribute.len, UINT.size) :]
    return attributes


class SavedUnixSocket(Description):
    """A saved Unix socket: unconnected, listening, or one end of a connection.

    See `Description` for the order of the methods. Of two connected ends, the one that was found
    first recreates both.
    """

    # `relate` sets these for connected sockets only.
    _peer: "SavedUnixSocket | None"
    """None if the other end is closed."""
    _listener: "SavedUnixSocket | None"
    """The listener that accepted the connection, or None for a `socketpair`."""
    _is_first: bool
    _writes: list[bytes]
    """What the peer must send to reproduce this end's unread data."""

    def __init__(self, found: FoundFile, disk: SavedDisk) -> None:
        super().__init__(found)
        attributes = _query_sock_diag(self.status.st_ino)
        if attributes is None:
            self.refuse("has a Unix socket, and this kernel lacks the unix_diag module")
        peer = attributes.get(unix_diag.UNIX_DIAG_PEER)
        events = readiness(self.descriptor, select.POLLPRI)
        self._peer_inode = None if peer is None else int.from_bytes(peer, "little")
        """None if the socket is unconnected, and 0 if the other end is closed."""
        self._shutdown_bits = attributes[unix_diag.UNIX_DIAG_SHUTDOWN][0]
        """1 if shut down for reading, 2 for writing, 3 for both: the argument of `shutdown` plus one."""
        self._is_reset = bool(events & select.POLLERR)
        queues = UnixDiagRqlen.unpack(attributes[unix_diag.UNIX_DIAG_RQLEN])
        with borrowed(self.descriptor) as sock:
            self._type = sock.type
            self._name = sock.getsockname()
            self._peer_name = "" if peer is None else sock.getpeername()
            self._options = {
                option: sock.getsockopt(socket.SOL_SOCKET, option, _MAX_OPTION_BYTES) for option in _COPIED_OPTIONS
            }
            self.is_listener = bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
            real_pid = Ucred.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, Ucred.SIZE)).pid
            self._check_copyable(sock, queues, events)
            self._unread = sock.recv(queues.rqueue, MSG_PEEK | MSG_DONTWAIT) if queues.rqueue else b""
        self._backlog = queues.wqueue
        # The tracer connects the copies, so the kernel would report its pid for SO_PEERCRED.
        self._peer_virtual_pid = self.machine.files.peer_ids.get(self.link, self.machine.processes.virtual_id(real_pid))
        # Clients can see which process called `listen`, so the same process must call it again.
        if self.is_listener:
            creators = [process for process in self.machine.processes.alive if process.pid == real_pid]
            if not creators:
                self.refuse("listens on a Unix socket whose creator has ended")
            self.process = creators[0]
        self._path = ""
        """The socket's file. Empty unless the socket is unconnected and bound to a path."""
        self._directory = ""
        """The working directory from which `_name`, which may be relative, resolves to `_path`."""
        if peer is None and unix_diag.UNIX_DIAG_VFS in attributes:
            self._find_file(disk, UnixDiagVfs.unpack(attributes[unix_diag.UNIX_DIAG_VFS]).ino)

    def _check_copyable(self, sock: socket.socket, queues: UnixDiagRqlen, events: int) -> None:
        if self.is_listener and queues.rqueue:
            self.refuse("has not yet accepted a connection to its Unix socket")
        if int(self.field("scm_fds")):
            self.refuse("has not yet received a descriptor that was sent to it")
        if events & select.POLLPRI or sock.getsockopt(socket.SOL_SOCKET, SO_PEEK_OFF) >= 0:
            self.refuse("uses MSG_OOB or SO_PEEK_OFF on a Unix socket")
        if self._type != socket.SOCK_STREAM and not self.is_listener and self._has_message():
            self.refuse("has an unread message in a Unix socket")

    def _has_message(self) -> bool:
        if queued(self.descriptor):
            return True
        # An empty message shows only as readability, which proves nothing after a shutdown.
        is_readable = bool(readiness(self.descriptor, select.POLLIN) & select.POLLIN)
        return is_readable and not self._shutdown_bits

    def _find_file(self, disk: SavedDisk, inode: int) -> None:
        """Locate the socket's file, and check that binding the same name would recreate it."""
        paths = [path for path, entry in disk.entries.items() if stat.S_ISSOCK(entry.mode) and entry.key[1] == inode]
        name = os.path.normpath(self._name)
        if len(paths) != 1 or ".." in self._name or not f"/{paths[0]}".endswith(f"/{name}"):
            self.refuse("has a Unix socket whose file was moved, linked or deleted")
        self._path = paths[0]
        self._directory = paths[0].removesuffix(name) or "/"
        self._file = disk.entries[self._path]

    def relate(self, others: list[Description]) -> None:
        """Find the other end, and the listener that has given the connection its name."""
        if self._peer_inode is None:
            return
        sockets = [other for other in others if isinstance(other, SavedUnixSocket)]
        self._peer = next((other for other in sockets if other.status.st_ino == self._peer_inode), None)
        self._is_first = self._peer is None or sockets.index(self) < sockets.index(self._peer)
        name = self._name or self._peer_name
        self._listener = next((other for other in sockets if other.is_listener and other._name == name), None)
        if self._peer_inode and (self._peer is None or self._peer._peer_inode != self.status.st_ino):
            self.refuse("has a Unix socket that is not one of a connected pair")
        can_reconnect = self._listener is not None and not self._listener._shutdown_bits
        is_client_named = bool(self._name and self._peer_name)
        if name and (not can_reconnect or is_client_named):
            self.refuse("has a connection to a Unix socket that no longer listens, or from one with a name")
        self._writes = self._infer_writes()

    def _infer_writes(self) -> list[bytes]:
        """Work out how the unread data was split into writes.

        Each write adds overhead to the send buffer, so the split decides when the sender blocks.
        Linux reports only the total, so try the two common cases: one write, or one per byte.
        """
        if not self._unread:
            return []
        single_bytes = [bytes([byte]) for byte in self._unread]
        for writes in ([self._unread], single_bytes):
            if self._matches_buffer_usage(writes):
                return writes
        return self.refuse("has not yet read several writes to a Unix socket")

    def _matches_buffer_usage(self, writes: list[bytes]) -> bool:
        """Replay writes on a scratch pair, and compare its send buffer usage with the peer's."""
        sender, receiver = socket.socketpair()
        with sender, receiver, suppress(BlockingIOError):
            if self._peer is not None:
                self._peer._set_options(sender)
            for data in writes:
                if sender.send(data, MSG_DONTWAIT) != len(data):
                    return False
            if self._peer is None:
                return True
            return queued(sender.fileno(), TIOCOUTQ) == queued(self._peer.descriptor, TIOCOUTQ)
        return False

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Shut the socket down, which makes it ready."""
        with borrowed(self.descriptor) as sock:
            sock.shutdown(socket.SHUT_RDWR)

    def create(self, rebuild: Rebuild) -> int:
        """Recreate the socket. The listener of a connection must have been recreated already."""
        if self._peer_inode is None:
            return self._create_unconnected(rebuild)
        if self._is_first:
            self._create_connection(rebuild)
        return self.descriptor

    def _connect_pair(self) -> tuple[socket.socket, socket.socket]:
        """Return new connected sockets for this end and for its peer."""
        if self._listener is None:
            return socket.socketpair(socket.AF_UNIX, self._type)
        client = self._listener._connect()
        server = self._listener._accept()
        # Only the accepted end has a name, which it inherits from the listener.
        return (server, client) if self._name else (client, server)

    def _create_connection(self, rebuild: Rebuild) -> None:
        """Recreate both ends, and set their `descriptor`. A closed peer is closed again."""
        local, remote = self._connect_pair()
        # Each saved end, with its new socket and the socket opposite.
        ends: list[tuple[SavedUnixSocket, socket.socket, socket.socket]] = [(self, local, remote)]
        if self._peer is not None:
            ends.append((self._peer, remote, local))
        with local, remote:
            for end, sock, _ in ends:
                end._set_options(sock)
                end.descriptor = rebuild.hold(os.dup(sock.fileno()))
                self.machine.files.peer_ids[os.readlink(own_path(end.descriptor))] = end._peer_virtual_pid
            for end, _, sender in ends:
                for data in end._writes:
                    sender.send(data, MSG_DONTWAIT)
            # Closing the peer while it has unread data resets the connection.
            if self._is_reset:
                local.send(BYTE, MSG_DONTWAIT)
            for end, sock, _ in ends:
                end._shut_down(sock)

    def _create_unconnected(self, rebuild: Rebuild) -> int:
        """Create the socket inside the copied process.

        Landlock would stop the machine from connecting to an abstract socket made by the tracer.
        """
        thread = self.process.threads[0]
        number = call_in(thread, "socket", socket.AF_UNIX, self._type, 0)
        descriptor = rebuild.hold(self.process.copy_descriptor(number))
        with borrowed(descriptor) as sock:
            self._set_options(sock)
            if self._path:
                self._bind_file(sock, rebuild)
            elif self._name:
                sock.bind(self._name)
            if self.is_listener:
                call_in(thread, "listen", number, self._backlog)
            self._shut_down(sock)
        call_in(thread, "close", number)
        return descriptor

    def _bind_file(self, sock: socket.socket, rebuild: Rebuild) -> None:
        """Replace the restored socket file, because `bind` fails if its path exists."""
        parent = os.path.dirname(self._path)
        with _owner_access(parent), chdir(self._directory):
            os.unlink(self._path)
            sock.bind(self._name)
        os.chmod(self._path, self._file.mode)
        rebuild.moved[self._file.key] = key_of(os.lstat(self._path))

    def _connect(self) -> socket.socket:
        """Return a new client of this listener."""
        client = socket.socket(socket.AF_UNIX, self._type)
        if self._path:
            with _owner_access(self._path), chdir(self._directory):
                client.connect(self._name)
        else:
            client.connect(self._name)
        return client

    def _accept(self) -> socket.socket:
        with borrowed(self.descriptor) as sock:
            return sock.accept()[0]

    def _set_options(self, sock: socket.socket) -> None:
        for option, value in self._options.items():
            if sock.getsockopt(socket.SOL_SOCKET, option, _MAX_OPTION_BYTES) == value:
                continue
            if option in _BUFFER_SIZE_OPTIONS:
                # Linux doubles the requested buffer size.
                requested_size = int.from_bytes(value, "little") // 2
                sock.setsockopt(socket.SOL_SOCKET, option, INT.pack(requested_size))
            else:
                sock.setsockopt(socket.SOL_SOCKET, option, value)

    def _shut_down(self, sock: socket.socket) -> None:
        if self._shutdown_bits:
            sock.shutdown(self._shutdown_bits - 1)

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Queue a connection or a byte on this socket for the duration of the `with` block."""
        if not self.is_listener:
            assert self._peer is not None, "any other socket is writable"
            os.write(self._peer.descriptor, BYTE)
            yield
            os.read(self.descriptor, len(BYTE))
            return
        with self._connect():
            yield
            self._accept().close()


@contextmanager
def _owner_access(path: str) -> Iterator[None]:
    """Temporarily give the owner full access to a file or directory."""
    mode = os.stat(path).st_mode
    os.chmod(path, mode | stat.S_IRWXU)
    try:
        yield
    finally:
        os.chmod(path, mode)
