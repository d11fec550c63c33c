"""The calls of sockets. TCP and UDP go through the simulated network. Unix sockets are real, with private names."""

import errno
import fcntl
import os
import select
import signal
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from simharness.processes.net import socket_options
from simharness.processes.net.errors import failure
from simharness.processes.net.names import MAPPED_PREFIX, as_ipv6
from simharness.processes.net.open_file import FAILED, HUNG_UP, READABLE, WRITABLE, OpenFile
from simharness.processes.net.socket_files import DatagramSocket, InternetSocket, StreamSocket
from simharness.processes.net.stream import Endpoint
from simharness.processes.tracer.abi.c_types import INT, LONG, USHORT, Int, aligned
from simharness.processes.tracer.abi.inet import (
    IP_PKTINFO,
    IP_TOS,
    IP_TTL,
    IPV6_HOPLIMIT,
    IPV6_PKTINFO,
    IPV6_TCLASS,
    In6PktInfo,
    SockAddrIn,
    SockAddrIn6,
)
from simharness.processes.tracer.abi.native import SCRATCH_ADDRESS
from simharness.processes.tracer.abi.netlink import SockAddrNl
from simharness.processes.tracer.abi.socket import (
    MSG_DONTWAIT,
    MSG_ERRQUEUE,
    MSG_FASTOPEN,
    MSG_NOSIGNAL,
    MSG_OOB,
    MSG_PEEK,
    MSG_TRUNC,
    MSG_WAITALL,
    SO_COOKIE,
    SO_NETNS_COOKIE,
    SO_PASSCRED,
    SO_PASSPIDFD,
    SO_PASSSEC,
    SO_PEERGROUPS,
    SO_PEERPIDFD,
    SO_PEERSEC,
    SO_TIMESTAMP_NEW,
    SO_TIMESTAMP_OLD,
    SO_TIMESTAMPING_NEW,
    SO_TIMESTAMPING_OLD,
    SO_TIMESTAMPNS_NEW,
    SO_TIMESTAMPNS_OLD,
    SOCK_TYPE_MASK,
    CMsgHdr,
    MsgHdr,
    SockAddr,
    SockAddrStorage,
    SockAddrUn,
    Ucred,
)
from simharness.processes.tracer.abi.time import Timeval
from simharness.processes.tracer.calls import signals
from simharness.processes.tracer.calls.action import DONE, RESTART, RUN
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.calls.identity import USER_ID
from simharness.processes.tracer.interfaces import NetlinkSocket
from simharness.processes.tracer.threads import Blocking, Thread, Wait, Waiting, Woken
from simharness.processes.tracer.virtual_files import VirtualFile, guest_socket, link_of

_UNIX: Final = USHORT.pack(socket.AF_UNIX)
_PATH_AT: Final = SockAddrUn.offset("path")
_KERNEL_ADDRESS: Final = bytes(SockAddrNl(family=socket.AF_NETLINK, pid=0))
_ENDS_WAITING: Final = FAILED | HUNG_UP
_UNOBSERVABLE_CONTROL: Final = (
    *[(socket.IPPROTO_IP, kind) for kind in (IP_TOS, IP_TTL, IP_PKTINFO)],
    *[(socket.IPPROTO_IPV6, kind) for kind in (IPV6_TCLASS, IPV6_HOPLIMIT, IPV6_PKTINFO)],
)
"""The priority, hop limit and source of a datagram, for IPv4 and IPv6. A machine has one address, and there are no routers."""
_REAL_CONTROL_OPTIONS: Final = (
    *(SO_PASSCRED, SO_PASSSEC, SO_PASSPIDFD),
    *(SO_TIMESTAMP_OLD, SO_TIMESTAMPNS_OLD, SO_TIMESTAMPING_OLD),
    *(SO_TIMESTAMP_NEW, SO_TIMESTAMPNS_NEW, SO_TIMESTAMPING_NEW),
)
"""With these options, Linux adds real ids, labels or times to the messages of a Unix socket."""
_REAL_VALUE_OPTIONS: Final = (SO_PEERSEC, SO_PEERGROUPS, SO_PEERPIDFD, SO_COOKIE, SO_NETNS_COOKIE)
"""These describe the real machine: the label, the groups and the pidfd of the other end, and cookies."""
_MAX_OPTION_BYTES: Final = 128
"""The tracer reads only so much of the value of an option, whatever length the guest gives."""


class Sender(NamedTuple):
    """Where a receiving call stores the address of the sender, its length, and the flags of a `struct msghdr`."""

    name: int
    length: int
    message: int = 0


def is_blocking(thread: Thread, descriptor: int) -> bool:
    """Tell whether a descriptor lacks O_NONBLOCK."""
    copy = thread.process.copy_descriptor(descriptor)
    try:
        return not fcntl.fcntl(copy, fcntl.F_GETFL) & os.O_NONBLOCK
    finally:
        os.close(copy)


def timeout_ns_of(thread: Thread, descriptor: int, event: int) -> int | None:
    """Return how long a blocking call on a Unix socket waits for an event of `poll`."""
    with guest_socket(thread, descriptor) as theirs:
        option = socket.SO_RCVTIMEO if event == select.POLLIN else socket.SO_SNDTIMEO
        timeout = Timeval.unpack(theirs.getsockopt(socket.SOL_SOCKET, option, Timeval.SIZE))
    return timeout.sec * 1_000_000_000 + timeout.usec * 1_000 or None


def check_control_data(thread: Thread, descriptor: int, data: bytes) -> None:
    """Refuse control messages of `sendmsg` that would have no effect, or that hold ids."""
    is_real = thread.machine.virtual_files.find(thread, descriptor) is None
    allowed = ((socket.SOL_SOCKET, socket.SCM_RIGHTS),) if is_real else _UNOBSERVABLE_CONTROL
    while len(data) >= CMsgHdr.SIZE:
        header = CMsgHdr.unpack(data)
        if (header.level, header.type) not in allowed:
            raise NotSimulatedCallError(f"control message {header.type} of level {header.level}", errno.EINVAL)
        data = data[max(aligned(header.len, LONG.size), CMsgHdr.SIZE) :]


def _wait(thread: Thread, descriptor: int, virtual: VirtualFile, event: int, flags: int = 0) -> Waiting[None]:
    """Wait until a virtual file is ready, if it is blocking.

    Raises:
        OSError: EAGAIN, if it is not ready.
    """
    file = virtual.file
    while not file.readiness() & (event | _ENDS_WAITING):
        if flags & MSG_DONTWAIT or not is_blocking(thread, descriptor):
            virtual.show(thread, descriptor)
            raise failure(errno.EAGAIN)
        deadline_ns = thread.deadline_after(file.timeouts_ns.get(event) or None)
        # A call keeps its file open, even if another thread closes the descriptor.
        with guest_socket(thread, descriptor):
            if not (yield from thread.suspend(deadline_ns, lambda: file.readiness() & (event | _ENDS_WAITING))):
                raise failure(errno.EAGAIN)


def _wait_for_more(thread: Thread, descriptor: int, virtual: VirtualFile, event: int) -> Waiting[bool]:
    """Wait in a call that has transferred a part of its data. Return False if a signal, a timeout or an error ends it."""
    file, timeout_ns = virtual.file, virtual.file.timeouts_ns.get(event)
    virtual.show(thread, descriptor)
    if thread.has_signal():
        return False
    deadline_ns = thread.machine.scheduler.now_ns + timeout_ns if timeout_ns else None
    with guest_socket(thread, descriptor):  # as above
        woken = yield Wait(deadline_ns, lambda: file.readiness() & (event | _ENDS_WAITING))
    return woken is Woken.READY and file.readiness() & (event | FAILED) == event


def _refuse_flags(flags: int) -> None:
    if flags & (MSG_OOB | MSG_FASTOPEN):
        raise NotSimulatedCallError("MSG_OOB or MSG_FASTOPEN", errno.EOPNOTSUPP)


def receive(
    thread: Thread,
    descriptor: int,
    virtual: VirtualFile,
    size: int,
    flags: int,
    sender: Sender | None,
    store: Callable[[bytes], int],
) -> Waiting[int]:
    """Read a virtual file. `store` puts the data into the guest, and returns how much has fitted."""
    file, keep, name = virtual.file, bool(flags & MSG_PEEK), b""
    _refuse_flags(flags)
    if flags & MSG_ERRQUEUE:  # it is always empty
        raise failure(errno.EAGAIN)
    if not size and sender is None:
        return 0
    yield from _wait(thread, descriptor, virtual, READABLE, flags)
    try:
        if isinstance(file, StreamSocket):
            data = file.read(size, keep=keep)
            while flags & MSG_WAITALL and 0 < len(data) < size and not keep and is_blocking(thread, descriptor):
                if not (yield from _wait_for_more(thread, descriptor, virtual, READABLE)) or not file.unread():
                    break
                data += file.read(size - len(data))
        elif isinstance(file, DatagramSocket):
            data, source = file.receive(keep=keep)
            name = _pack_address(file.family, source)
        elif isinstance(file, NetlinkSocket):
            data, name = file.receive(keep=keep), _KERNEL_ADDRESS
        else:
            data = file.read(size)
    finally:
        if not thread.has_ended:
            virtual.show(thread, descriptor)
    count = store(data)
    if sender is not None:
        _store_address(thread, sender.name, sender.length, name)
        _describe_message(thread, sender.message, file, is_cut=count < len(data))
    return len(data) if flags & MSG_TRUNC else count


def _describe_message(thread: Thread, message: int, file: OpenFile, *, is_cut: bool) -> None:
    """Store the flags of `recvmsg`, and the only control message: the address that a datagram was sent to (RFC 3542)."""
    if not message:
        return
    header, control = MsgHdr.read(thread, message), b""
    if isinstance(file, DatagramSocket) and file.options.get("IPV6_RECVPKTINFO"):
        target = In6PktInfo(addr=tuple(socket.inet_pton(socket.AF_INET6, as_ipv6(file.stack.address))))
        start = CMsgHdr(len=CMsgHdr.SIZE + target.SIZE, level=socket.IPPROTO_IPV6, type=IPV6_PKTINFO)
        if start.len <= header.controllen:
            control = bytes(start) + bytes(target)
            thread.write(header.control, control)
    header.controllen, header.flags = len(control), MSG_TRUNC if is_cut else 0
    header.write(thread, message)


def send(thread: Thread, descriptor: int, virtual: VirtualFile, data: bytes, flags: int, target: bytes) -> Waiting[int]:
    """Write to a virtual file. `target` is a `struct sockaddr`, or empty."""
    file, machine = virtual.file, thread.machine
    _refuse_flags(flags)
    if isinstance(file, DatagramSocket):
        endpoint = _unpack_address(target) if target else file.remote
        return file.send_to(data, endpoint) if not machine.name_server.answer(file, data, endpoint) else len(data)
    if not (isinstance(file, StreamSocket) and file.connection is not None and file.connection.room):
        yield from _wait(thread, descriptor, virtual, WRITABLE, flags)
    view = memoryview(data)
    try:
        count = file.write(view)
        while count < len(data) and not flags & MSG_DONTWAIT and is_blocking(thread, descriptor):
            if not (yield from _wait_for_more(thread, descriptor, virtual, WRITABLE)) or file.readiness() & HUNG_UP:
                break
            count += file.write(view[count:])
    except BrokenPipeError:
        if not flags & MSG_NOSIGNAL:
            signals.send(thread, signal.SIGPIPE, to_process=False)
        raise
    finally:
        if not thread.has_ended:
            virtual.show(thread, descriptor)
    return count


# --- addresses -------------------------------------------------------------------------------------------------------


def _unpack_address(data: bytes) -> Endpoint:
    """Return the endpoint of a `struct sockaddr`. The fields behind the address may be missing."""
    ipv4 = SockAddrIn.unpack(data)
    if ipv4.family == socket.AF_INET and len(data) >= SockAddrIn.offset("zero"):
        return Endpoint(socket.inet_ntoa(bytes(ipv4.addr)), ipv4.port)
    ipv6 = SockAddrIn6.unpack(data)
    if ipv6.family == socket.AF_INET6 and len(data) >= SockAddrIn6.offset("scope_id"):
        return Endpoint(socket.inet_ntop(ipv6.family, bytes(ipv6.addr)).removeprefix(MAPPED_PREFIX), ipv6.port)
    raise failure(errno.EAFNOSUPPORT)


def _pack_address(family: int, endpoint: Endpoint) -> bytes:
    if family == socket.AF_INET6:
        address = socket.inet_pton(family, as_ipv6(endpoint.address))
        return bytes(SockAddrIn6(family=family, port=endpoint.port, addr=tuple(address)))
    address = socket.inet_aton("127.0.0.1" if ":" in endpoint.address else endpoint.address)
    return bytes(SockAddrIn(family=family, port=endpoint.port, addr=tuple(address)))


def _store_address(thread: Thread, address: int, length_at: int, data: bytes) -> int:
    """Store a value as the calls of sockets do: cut to the length that the guest gives, which becomes the full length."""
    if address:
        thread.write(address, data[: max(INT.read(thread, length_at), 0)])
        INT.store(thread, length_at, len(data))
    return 0


def _real_unix_name(thread: Thread, name: bytes, *, creates: bool = False) -> bytes:
    """Return the `struct sockaddr_un` for the kernel. No socket outside the machine can be named."""
    files, path = thread.machine.files, name[_PATH_AT:]
    if path.startswith(b"\0"):
        real = _UNIX + files.abstract_prefix + path
    elif not path:  # Linux would choose an abstract name of five random hexadecimal digits
        real = _UNIX + files.abstract_prefix + b"\0%05x" % thread.machine.random.getrandbits(20)
    else:
        real = _UNIX + os.fsencode(files.socket_path(thread, os.fsdecode(path.partition(b"\0")[0]), creates=creates))
    if len(real) > SockAddrUn.SIZE:
        raise NotSimulatedCallError("a long name of a Unix socket", errno.ENAMETOOLONG)
    return real


def _guest_unix_name(thread: Thread, path: str | bytes) -> bytes:
    files = thread.machine.files
    if isinstance(path, bytes):
        return _UNIX + path.removeprefix(files.abstract_prefix)
    return _UNIX + (os.fsencode(files.guest_path(path)) + b"\0" if path else b"")


def capacity_of(thread: Thread, address: int, length_at: int) -> int:
    """Return the size of a buffer for an address. The call replaces it by the length of the address, which may be larger."""
    return INT.read(thread, length_at) if address else 0


def translate_unix_name(thread: Thread, address: int, length_at: int, capacity: int) -> None:
    """Translate the name of a Unix socket that the kernel has stored. One that it has cut becomes empty."""
    if address and (length := INT.read(thread, length_at)) > _PATH_AT:
        path = thread.read(address, length)[_PATH_AT:] if length <= capacity else b""
        name = _guest_unix_name(thread, path if path.startswith(b"\0") else os.fsdecode(path.partition(b"\0")[0]))
        thread.write(address, name.ljust(length, b"\0")[:capacity])
        INT.store(thread, length_at, len(name))


# --- calls -----------------------------------------------------------------------------------------------------------


@handles("socket")
def _socket(thread: Thread, family: Int, kind: Int, protocol: Int) -> HandlerResult:
    machine = thread.machine
    if family == socket.AF_UNIX:
        return RUN
    if family == socket.AF_NETLINK and protocol == socket.NETLINK_ROUTE:
        pid = machine.processes.virtual_id(thread.process.pid)
        return machine.virtual_files.open(thread, NetlinkSocket(machine.interfaces, pid), kind)
    if family not in {socket.AF_INET, socket.AF_INET6}:
        raise failure(errno.EPROTONOSUPPORT if family == socket.AF_NETLINK else errno.EAFNOSUPPORT)
    file: InternetSocket
    if kind & SOCK_TYPE_MASK == socket.SOCK_STREAM and protocol in {0, socket.IPPROTO_TCP}:
        file = StreamSocket(machine.stack)
    elif kind & SOCK_TYPE_MASK == socket.SOCK_DGRAM and protocol in {0, socket.IPPROTO_UDP}:
        file = DatagramSocket(machine.stack)
    else:
        raise failure(errno.EPERM if kind & SOCK_TYPE_MASK == socket.SOCK_RAW else errno.EPROTONOSUPPORT)
    file.family = family
    return machine.virtual_files.open(thread, file, kind)


def _read_address(thread: Thread, address: int, length: int) -> bytes:
    if not SockAddr.offset("data") <= length <= SockAddrStorage.SIZE:
        raise failure(errno.EINVAL)
    return thread.read(address, length)


def store_real_name(thread: Thread, name: bytes, *, creates: bool = False) -> tuple[int, int]:
    """Put the real form of a `struct sockaddr_un` into the guest's memory. Return its address and its length."""
    real = _real_unix_name(thread, name, creates=creates)
    thread.write(SCRATCH_ADDRESS, real)
    return SCRATCH_ADDRESS, len(real)


@handles("bind")
def _bind(thread: Thread, descriptor: Int, address: int, length: Int) -> HandlerResult:
    files, name = thread.machine.virtual_files, _read_address(thread, address, length)
    files.update()  # a closed socket has released its port
    virtual = files.find(thread, descriptor)
    if virtual is None:
        result = thread.run(descriptor, *store_real_name(thread, name, creates=True))
        if not result:
            thread.machine.files.note_bound()
        return result
    if isinstance(virtual.file, InternetSocket):
        virtual.file.bind(_unpack_address(name))
    return 0


@handles("listen")
def _listen(thread: Thread, descriptor: Int, backlog: Int) -> HandlerResult:
    virtual = thread.machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        return RUN
    _stream(virtual).listen(backlog if backlog >= 0 else socket.SOMAXCONN)
    virtual.show(thread, descriptor)
    return 0


def _stream(virtual: VirtualFile) -> StreamSocket:
    if not isinstance(virtual.file, StreamSocket):
        raise failure(errno.EOPNOTSUPP)
    return virtual.file


@handles("accept", "accept4")
def _accept(thread: Thread, descriptor: Int, address: int, length_at: int, flags: Int) -> Blocking:
    files = thread.machine.virtual_files
    virtual = files.find(thread, descriptor)
    if virtual is None:
        deadline_ns = thread.deadline_after(timeout_ns_of(thread, descriptor, select.POLLIN))
        capacity = capacity_of(thread, address, length_at)
        result = yield from thread.block(((descriptor, select.POLLIN),), deadline_ns)
        if result is not RESTART and result >= 0:
            translate_unix_name(thread, address, length_at, capacity)
        return result
    yield from _wait(thread, descriptor, virtual, READABLE)
    accepted = _stream(virtual).accept()
    virtual.show(thread, descriptor)
    assert accepted.connection is not None
    _store_address(thread, address, length_at, _pack_address(accepted.family, accepted.connection.remote))
    return files.open(thread, accepted, flags if thread.call_name == "accept4" else 0)


@handles("connect")
def _connect(thread: Thread, descriptor: Int, address: int, length: Int) -> Blocking:
    files, name = thread.machine.virtual_files, _read_address(thread, address, length)
    files.update()  # a closed listener refuses
    virtual = files.find(thread, descriptor)
    if virtual is None:
        return (yield from thread.retry(None, descriptor, *store_real_name(thread, name)))
    if isinstance(virtual.file, DatagramSocket):
        virtual.file.connect(None if SockAddr.unpack(name).family == socket.AF_UNSPEC else _unpack_address(name))
    if not isinstance(file := virtual.file, StreamSocket):
        return 0
    was_pending = file.is_connect_pending
    if virtual.end is None and file.connection is None:  # an earlier attempt has failed, and a call has said so
        if thread.has_signal():  # the calls that `reopen` injects would lose it
            yield from thread.suspend(None)
        virtual = files.reopen(thread, descriptor, virtual)
    file.connect(_unpack_address(name))
    if is_blocking(thread, descriptor):
        error = yield from _wait_until_connected(thread, descriptor, virtual, file)
    else:
        error = file.finish_connect() if was_pending else errno.EALREADY
    virtual.show(thread, descriptor)
    return -(errno.EINPROGRESS if error == errno.EALREADY and not was_pending else error)


def _wait_until_connected(thread: Thread, descriptor: int, virtual: VirtualFile, file: StreamSocket) -> Waiting[int]:
    """Return how the pending attempt has ended, as `finish_connect` does."""
    virtual.is_frozen = True
    with suppress(BlockingIOError):  # SO_SNDTIMEO has passed
        yield from _wait(thread, descriptor, virtual, WRITABLE)
    virtual.is_frozen = False
    return file.finish_connect()


@handles("shutdown")
def _shutdown(thread: Thread, descriptor: Int, how: Int) -> HandlerResult:
    virtual = thread.machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        return RUN
    if not isinstance(virtual.file, StreamSocket):
        raise failure(errno.ENOTCONN)
    virtual.file.shut_down(reading=how != socket.SHUT_WR, writing=how != socket.SHUT_RD)
    return 0


@handles("getsockname", "getpeername")
def _get_name(thread: Thread, descriptor: Int, address: int, length_at: int) -> HandlerResult:
    virtual, is_own = thread.machine.virtual_files.find(thread, descriptor), thread.call_name == "getsockname"
    if virtual is None:
        with guest_socket(thread, descriptor) as theirs:
            name = _guest_unix_name(thread, theirs.getsockname() if is_own else theirs.getpeername())
    elif isinstance(file := virtual.file, InternetSocket):
        name = _pack_address(file.family, file.local if is_own else file.remote)
    elif isinstance(file, NetlinkSocket):
        name = bytes(SockAddrNl(family=socket.AF_NETLINK, pid=file.port))
    else:
        raise failure(errno.ENOTSOCK)
    return _store_address(thread, address, length_at, name)


def _option_name(thread: Thread, level: int, option: int, value: int | bytes | None = None) -> str:
    try:
        return socket_options.name_of(level, option, value)
    except socket_options.UnknownOptionError as error:
        # Servers try many options, and must expect a kernel without them. But one may give up on a connection, and only log that.
        thread.machine.report_not_simulated(thread, f"the socket option {error.option}", is_refused=True)
        raise failure(errno.ENOPROTOOPT) from None


@handles("setsockopt")
def _setsockopt(thread: Thread, descriptor: Int, level: Int, option: Int, address: int, length: Int) -> HandlerResult:
    virtual = thread.machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        if level == socket.SOL_SOCKET and option in _REAL_CONTROL_OPTIONS:
            raise failure(errno.ENOPROTOOPT)
        return RUN
    value = thread.read(address, min(length, _MAX_OPTION_BYTES)) if length > 0 else b""
    virtual.file.set_option(_option_name(thread, level, option, value), value, thread.machine.stack.groups)
    return 0


@handles("getsockopt")
def _getsockopt(
    thread: Thread, descriptor: Int, level: Int, option: Int, address: int, length_at: int
) -> HandlerResult:
    virtual = thread.machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        if level == socket.SOL_SOCKET and option in _REAL_VALUE_OPTIONS:
            raise failure(errno.ENOPROTOOPT)
        if not thread.run() and (level, option) == (socket.SOL_SOCKET, socket.SO_PEERCRED):
            pid = thread.machine.processes.virtual_id(Ucred.read(thread, address).pid)
            pid = thread.machine.files.peer_ids.get(link_of(thread, descriptor), pid)
            Ucred(pid=pid, uid=USER_ID, gid=USER_ID).write(thread, address)
        return DONE
    value = virtual.file.option(_option_name(thread, level, option))
    virtual.show(thread, descriptor)
    data = INT.pack(value) if isinstance(value, int) else value
    return _store_address(thread, address, length_at, data[: INT.read(thread, length_at)])
