"""Handle the socket system calls of traced programs (*guests*).

TCP, UDP and netlink sockets are *virtual*: their state lives in the tracer, and the guest holds
only a placeholder descriptor. After a call that may change a socket's readiness, the handler calls
`VirtualFile.show`, which updates the placeholder so that `poll` and `epoll` work on it.

Unix sockets are *real*, so `virtual_files.find` returns None for them. The kernel runs their calls,
but their names are translated to keep each machine's sockets private.

Reads and writes start in `descriptors.py`, which calls `receive` and `send` for virtual files.
`handler.py` explains what handlers return.
"""

import errno
import fcntl
import os
import select
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from simharness.processes.net import control_messages, socket_options
from simharness.processes.net.control_messages import ControlMessage
from simharness.processes.net.errors import failure
from simharness.processes.net.names import MAPPED_PREFIX, as_ipv6
from simharness.processes.net.open_file import FAILED, HUNG_UP, READABLE, WRITABLE
from simharness.processes.net.socket_files import DatagramSocket, InternetSocket, StreamSocket
from simharness.processes.net.stream import Endpoint
from simharness.processes.tracer import signals
from simharness.processes.tracer.abi.c_types import INT, LONG, USHORT, Int, aligned
from simharness.processes.tracer.abi.inet import SockAddrIn, SockAddrIn6
from simharness.processes.tracer.abi.native import SCRATCH_ADDRESS
from simharness.processes.tracer.abi.netlink import SockAddrNl
from simharness.processes.tracer.abi.socket import (
    MSG_CTRUNC,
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
from simharness.processes.tracer.abi.socket_names import (
    FAMILY_NAMES,
    IP_PROTOCOL_NAMES,
    NETLINK_FAMILY_NAMES,
    OPTION_NAMES_BY_LEVEL,
)
from simharness.processes.tracer.abi.time import Timeval
from simharness.processes.tracer.call_results import DONE, RESTART, RUN, NotSimulatedCallError
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.interfaces import NetlinkSocket
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import USER_ID, Blocking, HandlerResult, Thread, Wait, Waiting, Woken
from simharness.processes.tracer.virtual_files import VirtualFile, guest_socket, link_of

_UNIX_FAMILY: Final = USHORT.pack(socket.AF_UNIX)
_PATH_OFFSET: Final = SockAddrUn.offset("path")
_KERNEL_ADDRESS: Final = bytes(SockAddrNl(family=socket.AF_NETLINK, pid=0))
_FAILED_OR_HUNG_UP: Final = FAILED | HUNG_UP
_REAL_CONTROL_OPTIONS: Final = (
    *(SO_PASSCRED, SO_PASSSEC, SO_PASSPIDFD),
    *(SO_TIMESTAMP_OLD, SO_TIMESTAMPNS_OLD, SO_TIMESTAMPING_OLD),
    *(SO_TIMESTAMP_NEW, SO_TIMESTAMPNS_NEW, SO_TIMESTAMPING_NEW),
)
"""With these options, Linux adds real ids, labels or times to the messages of a Unix socket."""
_REAL_VALUE_OPTIONS: Final = (SO_PEERSEC, SO_PEERGROUPS, SO_PEERPIDFD, SO_COOKIE, SO_NETNS_COOKIE)
"""These options would reveal values from the host, so reading them fails."""
_MAX_OPTION_BYTES: Final = 128
"""An option's value is truncated to this size, whatever length the guest passes."""


class Sender(NamedTuple):
    """The guest pointers through which `recvfrom` and `recvmsg` report who sent the data."""

    name: int
    """Points to the buffer for the sender's address. May be null."""
    length: int
    """Points to the size of that buffer."""
    message: int = 0
    """Points to the `struct msghdr`, for `recvmsg` only."""


def is_blocking(thread: Thread, descriptor: int) -> bool:
    """Tell whether a descriptor lacks O_NONBLOCK."""
    copy = thread.process.copy_descriptor(descriptor)
    try:
        return not fcntl.fcntl(copy, fcntl.F_GETFL) & os.O_NONBLOCK
    finally:
        os.close(copy)


def timeout_ns_of(thread: Thread, descriptor: int, event: int) -> int | None:
    """Return a Unix socket's receive timeout (for POLLIN) or send timeout, or None if it has none."""
    with guest_socket(thread, descriptor) as sock:
        option = socket.SO_RCVTIMEO if event == select.POLLIN else socket.SO_SNDTIMEO
        timeout = Timeval.unpack(sock.getsockopt(socket.SOL_SOCKET, option, Timeval.SIZE))
    timeout_ns = timeout.sec * 1_000_000_000 + timeout.usec * 1_000
    return None if timeout_ns == 0 else timeout_ns


def read_control_messages(machine: Machine, thread: Thread, descriptor: int, header: MsgHdr) -> list[ControlMessage]:
    """Return the control messages of `sendmsg`, or refuse the call if the effect of one is not simulated."""
    if not header.controllen:
        return []
    is_real = machine.virtual_files.find(thread, descriptor) is None
    data = thread.read(header.control, header.controllen)
    messages = []
    while len(data) >= CMsgHdr.SIZE:
        control_header = CMsgHdr.unpack(data)
        if not CMsgHdr.SIZE <= control_header.len <= len(data):
            raise failure(errno.EINVAL)
        message = ControlMessage(control_header.level, control_header.type, data[CMsgHdr.SIZE : control_header.len])
        passes_descriptors = (message.level, message.kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS)
        if not (passes_descriptors if is_real else control_messages.is_simulated(message)):
            raise NotSimulatedCallError(f"control message {message.kind} of level {message.level}", errno.EINVAL)
        messages.append(message)
        data = data[aligned(control_header.len, LONG.size) :]
    return messages


def _pack_control_message(message: ControlMessage) -> bytes:
    header = CMsgHdr(len=CMsgHdr.SIZE + len(message.data), level=message.level, type=message.kind)
    return (bytes(header) + message.data).ljust(aligned(header.len, LONG.size), b"\0")


def _wait_until_ready(
    thread: Thread, descriptor: int, virtual: VirtualFile, event: int, flags: int = 0
) -> Waiting[None]:
    """Wait until a virtual file is ready, if it is blocking.

    Raises:
        OSError: EAGAIN, if the call may not block or times out.
    """
    file = virtual.file
    while not file.readiness() & (event | _FAILED_OR_HUNG_UP):
        if flags & MSG_DONTWAIT or not is_blocking(thread, descriptor):
            virtual.show(thread, descriptor)
            raise failure(errno.EAGAIN)
        deadline_ns = thread.deadline_after(file.timeouts_ns.get(event) or None)
        # A call keeps its file open, even if another thread closes the descriptor.
        with guest_socket(thread, descriptor):
            is_ready = yield from thread.suspend(deadline_ns, lambda: file.readiness() & (event | _FAILED_OR_HUNG_UP))
            if not is_ready:
                raise failure(errno.EAGAIN)


def _wait_for_more(thread: Thread, descriptor: int, virtual: VirtualFile, event: int) -> Waiting[bool]:
    """Wait to continue a partial transfer. Return False after a signal, a timeout or an error."""
    file = virtual.file
    timeout_ns = virtual.file.timeouts_ns.get(event)
    virtual.show(thread, descriptor)
    if thread.has_signal():
        return False
    deadline_ns = thread.scheduler.now_ns + timeout_ns if timeout_ns else None
    with guest_socket(thread, descriptor):  # keeps the file open during the wait
        woken = yield Wait(deadline_ns, lambda: file.readiness() & (event | _FAILED_OR_HUNG_UP))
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
    """Read from a virtual file. `store` copies data to the guest, and returns how many bytes fit."""
    file = virtual.file
    is_peek = bool(flags & MSG_PEEK)
    sender_name = b""
    control: tuple[ControlMessage, ...] = ()
    _refuse_flags(flags)
    if flags & MSG_ERRQUEUE:  # the error queue is always empty
        raise failure(errno.EAGAIN)
    # A zero-length `read` returns at once, whereas a zero-length `recv` waits for data.
    if not size and sender is None:
        return 0
    yield from _wait_until_ready(thread, descriptor, virtual, READABLE, flags)
    try:
        if isinstance(file, StreamSocket):
            data = file.read(size, keep=is_peek)
            waits_for_all = flags & MSG_WAITALL and not flags & MSG_DONTWAIT and not is_peek
            while waits_for_all and 0 < len(data) < size and is_blocking(thread, descriptor):
                can_continue = yield from _wait_for_more(thread, descriptor, virtual, READABLE)
                if not can_continue or not file.unread():
                    break
                data += file.read(size - len(data))
        elif isinstance(file, DatagramSocket):
            datagram = file.receive(keep=is_peek)
            data = datagram.data
            sender_name = _pack_address(file.family, datagram.source)
            control = control_messages.received_messages(datagram, file.options)
        elif isinstance(file, NetlinkSocket):
            data = file.receive(keep=is_peek)
            sender_name = _KERNEL_ADDRESS
        else:
            data = file.read(size)
    finally:
        if not thread.has_ended:
            virtual.show(thread, descriptor)
    count = store(data)
    if sender is not None:
        _store_with_length(thread, sender.name, sender.length, sender_name)
        _update_message_header(thread, sender.message, control, is_truncated=count < len(data))
    return len(data) if flags & MSG_TRUNC else count


def _update_message_header(
    thread: Thread, message: int, control: tuple[ControlMessage, ...], *, is_truncated: bool
) -> None:
    """Fill in the flags and control messages that `recvmsg` returns."""
    if not message:
        return
    header = MsgHdr.read(thread, message)
    capacity = header.controllen if header.control else 0
    fitting = control_messages.fit_into(control, capacity)
    # The last message needs no room for its padding.
    packed = b"".join(map(_pack_control_message, fitting))[:capacity]
    if packed:
        thread.write(header.control, packed)
    header.controllen = len(packed)
    header.flags = (MSG_TRUNC if is_truncated else 0) | (0 if fitting == control else MSG_CTRUNC)
    header.write(thread, message)


def send(
    machine: Machine,
    thread: Thread,
    descriptor: int,
    virtual: VirtualFile,
    data: bytes,
    flags: int,
    target: bytes,
    control: Sequence[ControlMessage] = (),
) -> Waiting[int]:
    """Write to a virtual file. `target` is a `struct sockaddr`, or empty. As on Linux, TCP has no use for `control`."""
    file = virtual.file
    _refuse_flags(flags)
    if isinstance(file, DatagramSocket):
        endpoint = _unpack_address(target) if target else file.remote
        if machine.name_server.answer(file, data, endpoint):
            return len(data)
        return file.send_to(data, endpoint, control)
    has_room = isinstance(file, StreamSocket) and file.connection is not None and file.connection.room
    if not has_room:
        yield from _wait_until_ready(thread, descriptor, virtual, WRITABLE, flags)
    view = memoryview(data)
    try:
        count = file.write(view)
        while count < len(data) and not flags & MSG_DONTWAIT and is_blocking(thread, descriptor):
            can_continue = yield from _wait_for_more(thread, descriptor, virtual, WRITABLE)
            if not can_continue or file.readiness() & HUNG_UP:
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
    """Decode an IPv4 or IPv6 `struct sockaddr`. The fields after the address may be omitted."""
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


def _store_with_length(thread: Thread, address: int, length_at: int, data: bytes) -> int:
    """Store a result in a guest buffer, and return 0 for success.

    As usual for socket calls, `length_at` holds the buffer's size on entry, and the untruncated
    length of the data on return.
    """
    if address:
        thread.write(address, data[: max(INT.read(thread, length_at), 0)])
        INT.store(thread, length_at, len(data))
    return 0


def _real_unix_name(machine: Machine, thread: Thread, name: bytes, *, creates: bool = False) -> bytes:
    """Translate a guest's `struct sockaddr_un`, so that it cannot name a socket outside the machine."""
    files = machine.files
    path = name[_PATH_OFFSET:]
    if path.startswith(b"\0"):
        real = _UNIX_FAMILY + files.abstract_prefix + path
    elif not path:  # Linux would choose an abstract name of five random hexadecimal digits
        real = _UNIX_FAMILY + files.abstract_prefix + b"\0%05x" % machine.random.getrandbits(20)
    else:
        guest_path = os.fsdecode(path.partition(b"\0")[0])
        real = _UNIX_FAMILY + os.fsencode(files.socket_path(thread, guest_path, creates=creates))
    if len(real) > SockAddrUn.SIZE:
        raise NotSimulatedCallError("a long name of a Unix socket", errno.ENAMETOOLONG)
    return real


def _guest_unix_name(machine: Machine, path: str | bytes) -> bytes:
    """Return the guest's `struct sockaddr_un` for a real path (str) or abstract name (bytes)."""
    terminator = b"\0" if path and isinstance(path, str) else b""
    return _UNIX_FAMILY + machine.guest_socket_name(path) + terminator


def capacity_of(thread: Thread, address: int, length_at: int) -> int:
    """Return the size of an address buffer. Call this before the kernel overwrites the size."""
    return INT.read(thread, length_at) if address else 0


def translate_unix_name(machine: Machine, thread: Thread, address: int, length_at: int, capacity: int) -> None:
    """Translate the Unix socket name that the kernel has written to a buffer of `capacity` bytes."""
    if not address:
        return
    length = INT.read(thread, length_at)
    if length <= _PATH_OFFSET:  # an unnamed socket
        return
    # A truncated name cannot be translated, so report it as empty.
    path = thread.read(address, length)[_PATH_OFFSET:] if length <= capacity else b""
    if path.startswith(b"\0"):
        name = _guest_unix_name(machine, path)
    else:
        name = _guest_unix_name(machine, os.fsdecode(path.partition(b"\0")[0]))
    # The padding erases the rest of the real name.
    thread.write(address, name.ljust(length, b"\0")[:capacity])
    INT.store(thread, length_at, len(name))


# --- calls -----------------------------------------------------------------------------------------------------------


@handles("socket")
def _socket(machine: Machine, thread: Thread, family: Int, kind: Int, protocol: Int) -> HandlerResult:
    if family == socket.AF_UNIX:
        return RUN
    if family == socket.AF_NETLINK and protocol == socket.NETLINK_ROUTE:
        return machine.virtual_files.open(thread, NetlinkSocket(machine.interfaces, thread.process.id), kind)
    if family == socket.AF_NETLINK:
        name = NETLINK_FAMILY_NAMES.get(protocol, protocol)
        raise _refusal(machine, thread, f"the netlink family {name}", errno.EPROTONOSUPPORT)
    if family not in {socket.AF_INET, socket.AF_INET6}:
        raise _refusal(machine, thread, f"the socket family {FAMILY_NAMES.get(family, family)}", errno.EAFNOSUPPORT)
    file: InternetSocket
    if kind & SOCK_TYPE_MASK == socket.SOCK_STREAM and protocol in {0, socket.IPPROTO_TCP}:
        file = StreamSocket(machine.stack)
    elif kind & SOCK_TYPE_MASK == socket.SOCK_DGRAM and protocol in {0, socket.IPPROTO_UDP}:
        file = DatagramSocket(machine.stack)
    elif kind & SOCK_TYPE_MASK == socket.SOCK_RAW:
        raise failure(errno.EPERM)
    elif protocol in IP_PROTOCOL_NAMES:
        raise _refusal(machine, thread, f"the protocol {IP_PROTOCOL_NAMES[protocol]}", errno.EPROTONOSUPPORT)
    else:  # such as Multipath TCP, which Go tries for each listener before it falls back to TCP
        raise failure(errno.EPROTONOSUPPORT)
    file.family = family
    return machine.virtual_files.open(thread, file, kind)


def _refusal(machine: Machine, thread: Thread, what: str, code: int) -> OSError:
    """Record that a feature is not simulated, and return the error of a kernel that lacks it.

    Servers must tolerate such a kernel, so the run does not fail. But a server may give up or drop a
    connection over the error, without saying why.
    """
    machine.output.report_not_simulated(thread, what, is_refused=True)
    return failure(code)


def _option_refusal(machine: Machine, thread: Thread, level: int, option: int) -> OSError:
    name = OPTION_NAMES_BY_LEVEL.get(level, {}).get(option, f"{option} of level {level}")
    return _refusal(machine, thread, f"the socket option {name}", errno.ENOPROTOOPT)


def _read_address(thread: Thread, address: int, length: int) -> bytes:
    if not SockAddr.offset("data") <= length <= SockAddrStorage.SIZE:
        raise failure(errno.EINVAL)
    return thread.read(address, length)


def store_real_name(machine: Machine, thread: Thread, name: bytes, *, creates: bool = False) -> tuple[int, int]:
    """Put the real form of a `struct sockaddr_un` into the guest's memory. Return its address and its length."""
    real = _real_unix_name(machine, thread, name, creates=creates)
    thread.write(SCRATCH_ADDRESS, real)
    return SCRATCH_ADDRESS, len(real)


@handles("bind")
def _bind(machine: Machine, thread: Thread, descriptor: Int, address: int, length: Int) -> HandlerResult:
    files = machine.virtual_files
    name = _read_address(thread, address, length)
    # The tracer does not see `close`, so look for closed sockets now to free their ports.
    files.update()
    virtual = files.find(thread, descriptor)
    if virtual is None:
        result = thread.run(descriptor, *store_real_name(machine, thread, name, creates=True))
        if not result:
            machine.files.note_bound()
        return result
    if isinstance(virtual.file, InternetSocket):
        virtual.file.bind(_unpack_address(name))
    return 0


@handles("listen")
def _listen(machine: Machine, thread: Thread, descriptor: Int, backlog: Int) -> HandlerResult:
    thread.process.is_worker = True
    virtual = machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        return RUN
    _require_stream(virtual).listen(backlog if backlog >= 0 else socket.SOMAXCONN)
    virtual.show(thread, descriptor)
    return 0


def _require_stream(virtual: VirtualFile) -> StreamSocket:
    if not isinstance(virtual.file, StreamSocket):
        raise failure(errno.EOPNOTSUPP)
    return virtual.file


@handles("accept", "accept4")
def _accept(machine: Machine, thread: Thread, descriptor: Int, address: int, length_at: int, flags: Int) -> Blocking:
    thread.process.is_worker = True
    files = machine.virtual_files
    virtual = files.find(thread, descriptor)
    if virtual is None:
        deadline_ns = thread.deadline_after(timeout_ns_of(thread, descriptor, select.POLLIN))
        capacity = capacity_of(thread, address, length_at)
        result = yield from thread.block(((descriptor, select.POLLIN),), deadline_ns)
        if result is not RESTART and result >= 0:
            translate_unix_name(machine, thread, address, length_at, capacity)
        return result
    yield from _wait_until_ready(thread, descriptor, virtual, READABLE)
    accepted = _require_stream(virtual).accept()
    virtual.show(thread, descriptor)
    assert accepted.connection is not None
    _store_with_length(thread, address, length_at, _pack_address(accepted.family, accepted.connection.remote))
    return files.open(thread, accepted, flags if thread.call_name == "accept4" else 0)


@handles("connect")
def _connect(machine: Machine, thread: Thread, descriptor: Int, address: int, length: Int) -> Blocking:
    files = machine.virtual_files
    name = _read_address(thread, address, length)
    # Look for closed sockets first, because a closed listener must refuse the connection.
    files.update()
    virtual = files.find(thread, descriptor)
    if virtual is None:
        return (yield from thread.retry(None, descriptor, *store_real_name(machine, thread, name)))
    file = virtual.file
    if isinstance(file, DatagramSocket):
        disconnects = SockAddr.unpack(name).family == socket.AF_UNSPEC
        file.connect(None if disconnects else _unpack_address(name))
    if not isinstance(file, StreamSocket):
        return 0
    was_pending = file.is_connect_pending
    if virtual.end is None and file.connection is None:
        # An earlier attempt failed, and its placeholder shows that for good, so replace it. Deliver
        # any pending signal first, because the calls that `reopen` injects would lose the signal.
        if thread.has_signal():
            yield from thread.suspend(None)
        virtual = files.reopen(thread, descriptor, virtual)
    file.connect(_unpack_address(name))
    if is_blocking(thread, descriptor):
        error = yield from _wait_until_connected(thread, descriptor, virtual, file)
    else:
        error = file.finish_connect() if was_pending else errno.EALREADY
    virtual.show(thread, descriptor)
    if error == errno.EALREADY and not was_pending:
        return -errno.EINPROGRESS
    return -error


def _wait_until_connected(thread: Thread, descriptor: int, virtual: VirtualFile, file: StreamSocket) -> Waiting[int]:
    """Wait for a pending `connect`. Return 0 or an errno, which is EALREADY after a timeout."""
    # Keep a failure off the placeholder, which could not be reset for another attempt.
    virtual.is_frozen = True
    try:
        with suppress(BlockingIOError):  # SO_SNDTIMEO has passed
            yield from _wait_until_ready(thread, descriptor, virtual, WRITABLE)
    finally:  # a signal ends the wait with an exception
        virtual.is_frozen = False
        if not thread.has_ended:
            virtual.show(thread, descriptor)
    return file.finish_connect()


@handles("shutdown")
def _shutdown(machine: Machine, thread: Thread, descriptor: Int, how: Int) -> HandlerResult:
    virtual = machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        return RUN
    if not isinstance(virtual.file, StreamSocket):
        raise failure(errno.ENOTCONN)
    virtual.file.shut_down(reading=how != socket.SHUT_WR, writing=how != socket.SHUT_RD)
    virtual.note_change()
    return 0


@handles("getsockname", "getpeername")
def _get_name(machine: Machine, thread: Thread, descriptor: Int, address: int, length_at: int) -> HandlerResult:
    virtual = machine.virtual_files.find(thread, descriptor)
    wants_local = thread.call_name == "getsockname"
    if virtual is None:
        with guest_socket(thread, descriptor) as sock:
            name = _guest_unix_name(machine, sock.getsockname() if wants_local else sock.getpeername())
    elif isinstance(file := virtual.file, InternetSocket):
        name = _pack_address(file.family, file.local if wants_local else file.remote)
    elif isinstance(file, NetlinkSocket):
        name = bytes(SockAddrNl(family=socket.AF_NETLINK, pid=file.port))
    else:
        raise failure(errno.ENOTSOCK)
    return _store_with_length(thread, address, length_at, name)


def _option_name(machine: Machine, thread: Thread, level: int, option: int, value: int | bytes | None = None) -> str:
    try:
        return socket_options.name_of(level, option, value)
    except socket_options.UnknownOptionError:
        raise _option_refusal(machine, thread, level, option) from None


@handles("setsockopt")
def _setsockopt(
    machine: Machine, thread: Thread, descriptor: Int, level: Int, option: Int, address: int, length: Int
) -> HandlerResult:
    virtual = machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        if level == socket.SOL_SOCKET and option in _REAL_CONTROL_OPTIONS:
            raise _option_refusal(machine, thread, level, option)
        return RUN
    value = thread.read(address, min(length, _MAX_OPTION_BYTES)) if length > 0 else b""
    virtual.file.set_option(_option_name(machine, thread, level, option, value), value, machine.stack.groups)
    return 0


@handles("getsockopt")
def _getsockopt(
    machine: Machine, thread: Thread, descriptor: Int, level: Int, option: Int, address: int, length_at: int
) -> HandlerResult:
    virtual = machine.virtual_files.find(thread, descriptor)
    if virtual is None:
        if level == socket.SOL_SOCKET and option in _REAL_VALUE_OPTIONS:
            raise _option_refusal(machine, thread, level, option)
        if not thread.run() and (level, option) == (socket.SOL_SOCKET, socket.SO_PEERCRED):
            pid = machine.processes.virtual_id(Ucred.read(thread, address).pid)
            # After a snapshot the kernel reports the tracer, which reconnected the socket.
            pid = machine.files.peer_ids.get(link_of(thread, descriptor), pid)
            Ucred(pid=pid, uid=USER_ID, gid=USER_ID).write(thread, address)
        return DONE
    value = virtual.file.option(_option_name(machine, thread, level, option))
    virtual.show(thread, descriptor)
    data = INT.pack(value) if isinstance(value, int) else value
    return _store_with_length(thread, address, length_at, data[: INT.read(thread, length_at)])
