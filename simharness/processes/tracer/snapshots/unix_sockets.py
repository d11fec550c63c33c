"""Saves the real Unix sockets of guests, and makes new ones. `sock_diag(7)` tells how they are connected."""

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

_BUFFERS: Final = (socket.SO_SNDBUF, socket.SO_RCVBUF)
_OPTIONS: Final = (
    *(*_BUFFERS, socket.SO_SNDTIMEO, socket.SO_RCVTIMEO, socket.SO_RCVLOWAT, socket.SO_LINGER, socket.SO_PRIORITY),
    *(socket.SO_REUSEADDR, socket.SO_REUSEPORT, socket.SO_KEEPALIVE, socket.SO_BROADCAST, socket.SO_OOBINLINE),
    socket.SO_DONTROUTE,
)
_MAX_REPLY_BYTES: Final = 1024
_ANY_COOKIE: Final = (0xFF,) * 8


def _diagnose(inode: int) -> dict[int, bytes] | None:
    """Return the attributes of a socket by type, or None if this kernel cannot tell them."""
    show = unix_diag.UDIAG_SHOW_VFS | unix_diag.UDIAG_SHOW_PEER | unix_diag.UDIAG_SHOW_RQLEN
    request = UnixDiagReq(sdiag_family=socket.AF_UNIX, udiag_ino=inode, udiag_show=show, udiag_cookie=_ANY_COOKIE)
    size = NlMsgHdr.SIZE + request.SIZE
    header = NlMsgHdr(len=size, type=unix_diag.SOCK_DIAG_BY_FAMILY, flags=NLM_F_REQUEST, seq=0, pid=0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, unix_diag.NETLINK_SOCK_DIAG) as kernel:
        kernel.send(bytes(header) + bytes(request))
        reply = kernel.recv(_MAX_REPLY_BYTES)
    if NlMsgHdr.unpack(reply).type == NLMSG_ERROR:
        return None
    attributes, rest = {}, reply[NlMsgHdr.SIZE + UnixDiagMsg.SIZE :]
    while rest:
        attribute = NlAttr.unpack(rest)
        attributes[attribute.type], rest = rest[NlAttr.SIZE : attribute.len], rest[aligned(attribute.len, UINT.size) :]
    return attributes


class SavedUnixSocket(Description):
    """A Unix socket: unconnected, listening, or one end of a connection."""

    def __init__(self, found: FoundFile, disk: SavedDisk) -> None:
        super().__init__(found)
        attributes = _diagnose(self.status.st_ino)
        if attributes is None:
            self.refuse("has a Unix socket, and this kernel lacks the unix_diag module")
        peer, events = attributes.get(unix_diag.UNIX_DIAG_PEER), readiness(self.descriptor, select.POLLPRI)
        self._peer_inode = None if peer is None else int.from_bytes(peer, "little")
        """It is 0 if the other end is closed."""
        self._shut = attributes[unix_diag.UNIX_DIAG_SHUTDOWN][0]
        """One more than the argument of `shutdown`, or 0."""
        self._is_reset = bool(events & select.POLLERR)
        queues = UnixDiagRqlen.unpack(attributes[unix_diag.UNIX_DIAG_RQLEN])
        with borrowed(self.descriptor) as real:
            self._type, self._name = real.type, real.getsockname()
            self._peer_name = "" if peer is None else real.getpeername()
            self._options = {option: real.getsockopt(socket.SOL_SOCKET, option, Timeval.SIZE) for option in _OPTIONS}
            self.is_listener = bool(real.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
            real_pid = Ucred.unpack(real.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, Ucred.SIZE)).pid
            if self.is_listener and queues.rqueue:
                self.refuse("has not yet accepted a connection to its Unix socket")
            if int(self.field("scm_fds")):
                self.refuse("has not yet received a descriptor that was sent to it")
            if events & select.POLLPRI or real.getsockopt(socket.SOL_SOCKET, SO_PEEK_OFF) >= 0:
                self.refuse("uses MSG_OOB or SO_PEEK_OFF on a Unix socket")
            if self._type != socket.SOCK_STREAM and not self.is_listener and self._has_message(real):
                self.refuse("has an unread message in a Unix socket")
            self._unread = real.recv(queues.rqueue, MSG_PEEK | MSG_DONTWAIT) if queues.rqueue else b""
        self._backlog = queues.wqueue
        self._peer_id = self.machine.files.peer_ids.get(self.link, self.machine.processes.virtual_id(real_pid))
        if self.is_listener:  # its clients learn which process has called `listen`
            creators = [process for process in self.machine.processes.alive if process.pid == real_pid]
            if not creators:
                self.refuse("listens on a Unix socket whose creator has ended")
            self.process = creators[0]
        self._path = self._directory = ""
        """The file of a bound socket, and the working directory from which its name leads there."""
        if peer is None and unix_diag.UNIX_DIAG_VFS in attributes:
            self._find_file(disk, UnixDiagVfs.unpack(attributes[unix_diag.UNIX_DIAG_VFS]).ino)

    def _has_message(self, real: socket.socket) -> bool:
        """A message may be empty, so a count of bytes does not tell. After a shutdown, a read does not tell either."""
        return bool(
            queued(real.fileno()) or (readiness(real.fileno(), select.POLLIN) & select.POLLIN and not self._shut)
        )

    def _find_file(self, disk: SavedDisk, inode: int) -> None:
        paths = [path for path, entry in disk.entries.items() if stat.S_ISSOCK(entry.mode) and entry.key[1] == inode]
        name = os.path.normpath(self._name)
        if len(paths) != 1 or ".." in self._name or not f"/{paths[0]}".endswith(f"/{name}"):
            self.refuse("has a Unix socket whose file was moved, linked or deleted")
        self._path, self._directory = paths[0], paths[0].removesuffix(name) or "/"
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
        if name and (self._listener is None or self._listener._shut or (self._name and self._peer_name)):
            self.refuse("has a connection to a Unix socket that no longer listens, or from one with a name")
        # Each write takes room in the sender's buffer, beyond its bytes. Only the sum is known, so two usual cases are tried.
        pieces = ([self._unread], [bytes([byte]) for byte in self._unread]) if self._unread else ([],)
        writes = next((writes for writes in pieces if self._takes_same_room(writes)), None)
        if writes is None:
            self.refuse("has not yet read several writes to a Unix socket")
        self._writes = writes

    def _takes_same_room(self, writes: list[bytes]) -> bool:
        if not writes:
            return True
        sender, receiver = socket.socketpair()
        with sender, receiver, suppress(BlockingIOError):
            if self._peer is not None:
                self._peer._set_options(sender)
            if all(sender.send(data, MSG_DONTWAIT) == len(data) for data in writes):
                return self._peer is None or queued(sender.fileno(), TIOCOUTQ) == queued(
                    self._peer.descriptor, TIOCOUTQ
                )
        return False

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Hang up."""
        with borrowed(self.descriptor) as real:
            real.shutdown(socket.SHUT_RDWR)

    def create(self, rebuild: Rebuild) -> int:
        """Make the socket, and with the first end of a connection also the other. Listeners must come first."""
        if self._peer_inode is None:
            return self._create_unconnected(rebuild)
        if not self._is_first:
            return self.descriptor
        if self._listener is None:
            own, other = socket.socketpair(socket.AF_UNIX, self._type)
        else:
            client, server = self._listener._connect(), self._listener._accept()
            own, other = (server, client) if self._name else (client, server)
        ends = [(self, own, other), *([(self._peer, other, own)] if self._peer else [])]
        with own, other:
            for end, real, _ in ends:
                end._set_options(real)
                end.descriptor = rebuild.hold(os.dup(real.fileno()))
                self.machine.files.peer_ids[os.readlink(own_path(end.descriptor))] = end._peer_id
            for end, _, sender in ends:
                for data in end._writes:
                    sender.send(data, MSG_DONTWAIT)
            if self._is_reset:  # the other end was closed with unread data
                own.send(BYTE, MSG_DONTWAIT)
            for end, real, _ in ends:
                end._shut_down(real)
        return self.descriptor

    def _create_unconnected(self, rebuild: Rebuild) -> int:
        """Let a guest make the socket. Landlock keeps guests from the abstract names of any other."""
        thread = self.process.threads[0]
        number = call_in(thread, "socket", socket.AF_UNIX, self._type, 0)
        descriptor = rebuild.hold(self.process.copy_descriptor(number))
        with borrowed(descriptor) as real:
            self._set_options(real)
            if self._path:
                self._bind_file(real, rebuild)
            elif self._name:
                real.bind(self._name)
            if self.is_listener:
                call_in(thread, "listen", number, self._backlog)
            self._shut_down(real)
        call_in(thread, "close", number)
        return descriptor

    def _bind_file(self, real: socket.socket, rebuild: Rebuild) -> None:
        parent = os.path.dirname(self._path)
        with _permitted(parent), chdir(self._directory):
            os.unlink(self._path)
            real.bind(self._name)
        os.chmod(self._path, self._file.mode)
        rebuild.moved[self._file.key] = key_of(os.lstat(self._path))

    def _connect(self) -> socket.socket:
        """Return a new client of this listener."""
        client = socket.socket(socket.AF_UNIX, self._type)
        if self._path:
            with _permitted(self._path), chdir(self._directory):
                client.connect(self._name)
        else:
            client.connect(self._name)
        return client

    def _accept(self) -> socket.socket:
        with borrowed(self.descriptor) as real:
            return real.accept()[0]

    def _set_options(self, real: socket.socket) -> None:
        for option, value in self._options.items():
            if real.getsockopt(socket.SOL_SOCKET, option, Timeval.SIZE) != value:
                halved = (
                    INT.pack(int.from_bytes(value, "little") // 2) if option in _BUFFERS else b""
                )  # Linux doubles it
                real.setsockopt(socket.SOL_SOCKET, option, halved or value)

    def _shut_down(self, real: socket.socket) -> None:
        if self._shut:
            real.shutdown(self._shut - 1)

    @contextmanager
    def made_ready(self) -> Iterator[None]:
        """Connect to a listener, or let the other end send a byte. Then take that back."""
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
def _permitted(path: str) -> Iterator[None]:
    """Let the owner change a file or a directory for a moment."""
    mode = os.stat(path).st_mode
    os.chmod(path, mode | stat.S_IRWXU)
    try:
        yield
    finally:
        os.chmod(path, mode)
