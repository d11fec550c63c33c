"""Reading, writing and waiting on descriptors of every kind."""

import errno
import fcntl
import os
import select
import socket
import stat
import struct
import termios
from collections.abc import Sequence
from typing import Final

from simharness.processes.host.write_access import Change
from simharness.processes.net.errors import failure
from simharness.processes.traced.calls import sockets
from simharness.processes.traced.calls.handler import FREE, Int, NotSimulatedCallError, Outcome, handles
from simharness.processes.traced.instructions import USER_ID
from simharness.processes.traced.threads import TIMED_OUT, Thread, Wait, Waiting, Woken
from simharness.processes.traced.virtual_files import guest_socket, link_of

Buffers = Sequence[tuple[int, ...]]
"""The address and the length of each part of the guest's memory that a call reads or writes."""
_RANDOM: Final = ("/dev/urandom", "/dev/random")
_MAX_BUFFERS: Final = 1024
_MAX_RANDOM_BYTES: Final = 1 << 25
_MILLISECOND, _MICROSECOND = 1_000_000, 1_000
_SIGNALFD: Final = "anon_inode:[signalfd]"
_SIGNALFD_BYTES: Final = 128
_SENDFILE_BYTES: Final = 65_536
_MESSAGE: Final = "QI4xQQQQi"
"""`struct msghdr`: address and its length, buffers and their number, control data and its length, flags."""


def buffers_at(thread: Thread, address: int, count: int) -> Buffers:
    """Return an array of `struct iovec`."""
    if not 0 <= count <= _MAX_BUFFERS:
        raise failure(errno.EINVAL)
    return list(struct.iter_unpack("QQ", thread.read(address, 16 * count))) if count else []


def _gather(thread: Thread, buffers: Buffers) -> bytes:
    return b"".join([thread.read(address, length) for address, length in buffers if length])


def _scatter(thread: Thread, buffers: Buffers, data: bytes) -> int:
    start = 0
    for address, length in buffers:
        if length and start < len(data):
            thread.write(address, data[start : start + length])
            start += length
    return min(start, len(data))


def _size(buffers: Buffers) -> int:
    return sum([length for _, length in buffers])


# --- reading and writing ---------------------------------------------------------------------------------------------


@handles("read")
def _read(thread: Thread, descriptor: Int, address: int, size: int) -> Outcome:
    return _receive(thread, descriptor, ((address, size),))


@handles("readv")
def _readv(thread: Thread, descriptor: Int, address: int, count: Int) -> Outcome:
    return _receive(thread, descriptor, buffers_at(thread, address, count))


@handles("pread64", "preadv")
def _pread(thread: Thread, descriptor: Int, address: int, size: int) -> Outcome:
    link = link_of(thread, descriptor)
    if link in _RANDOM:
        return (_read if thread.call_name == "pread64" else _readv)(thread, descriptor, address, size)
    return None if thread.machine.files.is_private(link) else FREE


@handles("recvfrom")
def _recvfrom(thread: Thread, descriptor: Int, address: int, size: int, flags: Int, name: int, length: int) -> Outcome:
    return _receive(thread, descriptor, ((address, size),), flags, sockets.Sender(name, length))


@handles("recvmsg")
def _recvmsg(thread: Thread, descriptor: Int, message: int, flags: Int) -> Outcome:
    name, _, address, count, *_ = thread.unpack(_MESSAGE, message)
    return _receive(
        thread, descriptor, buffers_at(thread, address, count), flags, sockets.Sender(name, message + 8, message)
    )


def _receive(
    thread: Thread, descriptor: int, buffers: Buffers, flags: int = 0, sender: "sockets.Sender | None" = None
) -> Outcome:
    link, machine = link_of(thread, descriptor), thread.machine
    if (virtual := machine.virtual_files.by_link.get(link)) is not None:
        return sockets.receive(
            thread, descriptor, virtual, _size(buffers), flags, sender, lambda data: _scatter(thread, buffers, data)
        )
    if link in _RANDOM:
        return _scatter(thread, buffers, machine.random.randbytes(min(_size(buffers), _MAX_RANDOM_BYTES)))
    if _is_file(thread, descriptor, link):
        return None if machine.files.is_private(link) else FREE
    return _receive_real(thread, descriptor, buffers, flags, link, sender)


def _is_file(thread: Thread, descriptor: int, link: str) -> bool:
    """Tell whether a descriptor is of a kind that never blocks."""
    return link.startswith("/") and not (
        thread.machine.files.has_fifos
        and stat.S_ISFIFO(os.stat(f"fd/{descriptor}", dir_fd=thread.process.directory).st_mode)
    )


def _receive_real(
    thread: Thread, descriptor: int, buffers: Buffers, flags: int, link: str, sender: "sockets.Sender | None"
) -> Waiting[int | None]:
    capacity = 0 if sender is None else sockets.capacity_of(thread, sender.name, sender.length)
    result = yield from _transfer(thread, descriptor, select.POLLIN, flags, link)
    if result is None or result < 0:
        return result
    if link == _SIGNALFD:
        for at in range(buffers[0][0], buffers[0][0] + result, _SIGNALFD_BYTES):
            thread.pack("iI", at + 12, thread.machine.processes.virtual_id(thread.unpack("i", at + 12)[0]), USER_ID)
            thread.pack("QQ", at + 56, 0, 0)  # processor times
    if sender is not None:
        sockets.translate_unix_name(thread, sender.name, sender.length, capacity)
    if flags & (socket.MSG_WAITALL | socket.MSG_PEEK | socket.MSG_DONTWAIT) == socket.MSG_WAITALL:
        return (yield from _complete(thread, descriptor, buffers, result, select.POLLIN, link))
    return result


def _transfer(thread: Thread, descriptor: int, event: int, flags: int, link: str) -> Waiting[int | None]:
    """Read or write a pipe, a Unix socket or a similar file of the kernel."""
    result = thread.attempt()
    if result is not None or flags & socket.MSG_DONTWAIT:
        return result
    timeout_ns = sockets.timeout_ns_of(thread, descriptor, event) if link.startswith("socket:") else None
    result = yield from thread.wait_to_restart(((descriptor, event),), thread.deadline_after(timeout_ns))
    return -errno.EAGAIN if result == TIMED_OUT else result


def _complete(thread: Thread, descriptor: int, buffers: Buffers, done: int, event: int, link: str) -> Waiting[int]:
    """Continue a blocking transfer that the attempt has cut short. As on Linux, a signal, a timeout or an error ends it early."""
    if not 0 < done < _size(buffers) or not sockets.is_blocking(thread, descriptor):
        return done
    name, deadline_ns, start = "write", None, 0
    if link.startswith("socket:"):
        with guest_socket(thread, descriptor) as theirs:
            if theirs.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) != socket.SOCK_STREAM:
                return done
        name = "recvfrom" if event == select.POLLIN else "sendto"
        deadline_ns = thread.deadline_after(sockets.timeout_ns_of(thread, descriptor, event))
    for address, length in buffers:
        while done < start + length:
            if thread.has_signal():
                return done
            woken = yield Wait(deadline_ns, None, thread.copies_of(((descriptor, event),)))
            if woken is Woken.TIMEOUT or thread.has_signal():
                return done
            thread.rewind()
            rest = address + done - start, start + length - done
            count = thread.attempt(descriptor, *rest, socket.MSG_NOSIGNAL, 0, 0, name=name)
            if count is not None and count <= 0:
                return done
            done += count or 0
            thread.finish(done)
        start += length
    return done


@handles("write", "pwrite64")
def _write(thread: Thread, descriptor: Int, address: int, size: int) -> Outcome:
    return _send(thread, descriptor, ((address, size),))


@handles("writev", "pwritev")
def _writev(thread: Thread, descriptor: Int, address: int, count: Int) -> Outcome:
    return _send(thread, descriptor, buffers_at(thread, address, count))


@handles("sendto")
def _sendto(thread: Thread, descriptor: Int, address: int, size: int, flags: Int, name: int, length: Int) -> Outcome:
    return _send(thread, descriptor, ((address, size),), flags, thread.read(name, length) if name and length else b"")


@handles("sendmsg")
def _sendmsg(thread: Thread, descriptor: Int, message: int, flags: Int) -> Outcome:
    name, length, address, count, control, control_length, _ = thread.unpack(_MESSAGE, message)
    if control_length:
        sockets.check_control_data(thread, descriptor, thread.read(control, control_length))
    target = thread.read(name, length) if name and length else b""
    return _send(thread, descriptor, buffers_at(thread, address, count), flags, target)


@handles("sendmmsg", "recvmmsg")
def _first_message(thread: Thread, descriptor: Int, messages: int, count: Int, flags: Int) -> Waiting[int | None]:
    """Both calls may do less than they are asked for. So they transfer one message."""
    if thread.machine.virtual_files.find(thread, descriptor) is None:
        raise failure(errno.ENOSYS)  # callers then use `sendmsg`
    if not count:
        return 0
    outcome = (_sendmsg if thread.call_name == "sendmmsg" else _recvmsg)(thread, descriptor, messages, flags)
    assert outcome is not None
    size = outcome if isinstance(outcome, int) else (yield from outcome)
    thread.pack("I", messages + 56, size or 0)
    return 1


def _send(thread: Thread, descriptor: int, buffers: Buffers, flags: int = 0, target: bytes = b"") -> Outcome:
    link, machine = link_of(thread, descriptor), thread.machine
    if (virtual := machine.virtual_files.by_link.get(link)) is not None:
        return sockets.send(thread, descriptor, virtual, _gather(thread, buffers), flags, target)
    if (stream := machine.streams.get(link)) is not None:
        data = _gather(thread, buffers)
        machine.output.print(stream, data, is_muted=thread.is_muted)
        return len(data)
    if _is_file(thread, descriptor, link):
        return machine.files.before_descriptor_call(thread, link)
    if target:
        return _send_to_name(thread, descriptor, flags, target)
    return _send_real(thread, descriptor, buffers, flags, link)


def _send_to_name(thread: Thread, descriptor: int, flags: int, target: bytes) -> Waiting[int | None]:
    """Send a datagram to a named Unix socket. No descriptor of the sender shows when that has room."""
    arguments, name = thread.arguments, sockets.store_real_name(thread, target)
    if thread.call_name == "sendto":
        arguments[4:] = name
    else:
        message = struct.pack(_MESSAGE, *name, *thread.unpack(_MESSAGE, arguments[1])[2:])
        arguments[1] = sum(name)  # behind the name
        thread.write(arguments[1], message)
    timeout_ns = None if flags & socket.MSG_DONTWAIT else sockets.timeout_ns_of(thread, descriptor, select.POLLOUT)
    result = yield from thread.retry(thread.deadline_after(timeout_ns), *arguments)
    return -errno.EAGAIN if result == TIMED_OUT else result


def _send_real(thread: Thread, descriptor: int, buffers: Buffers, flags: int, link: str) -> Waiting[int | None]:
    result = yield from _transfer(thread, descriptor, select.POLLOUT, flags, link)
    if result is None or flags & socket.MSG_DONTWAIT:
        return result
    return (yield from _complete(thread, descriptor, buffers, result, select.POLLOUT, link))


@handles("sendfile")
def _sendfile(thread: Thread, target: Int, source: Int, offset_at: int, size: int) -> Waiting[int | None]:
    link = link_of(thread, target)
    virtual, stream = thread.machine.virtual_files.by_link.get(link), thread.machine.streams.get(link)
    if stream is None and _is_file(thread, target, link):
        return thread.machine.files.before_descriptor_call(thread, link)
    copy = thread.process.copy_descriptor(source)
    try:
        offset = thread.unpack("q", offset_at)[0] if offset_at else os.lseek(copy, 0, os.SEEK_CUR)
        data = os.pread(copy, min(size, _SENDFILE_BYTES), offset)
        if virtual is not None:
            count = yield from sockets.send(thread, target, virtual, data, 0, b"")
        elif stream is not None:
            count = len(data)
            thread.machine.output.print(stream, data)
        else:  # the kernel's `sendfile` gives up before it starts if an interrupt is pending
            count = yield from _write_for_guest(thread, target, data)
        thread.pack("q", offset_at, offset + count)
        if not offset_at:
            os.lseek(copy, offset + count, os.SEEK_SET)
        return count
    finally:
        os.close(copy)


def _write_for_guest(thread: Thread, descriptor: int, data: bytes) -> Waiting[int]:
    """Write to a pipe or a Unix socket as much as cannot block."""
    poll = select.poll()
    poll.register(copy := thread.process.copy_descriptor(descriptor), select.POLLOUT)
    try:
        while not poll.poll(0):
            if os.get_blocking(copy):
                yield from thread.suspend(None, lambda: poll.poll(0))
            else:
                raise failure(errno.EAGAIN)
        return os.write(copy, data[: select.PIPE_BUF])
    finally:
        os.close(copy)


# --- waiting ---------------------------------------------------------------------------------------------------------


@handles("epoll_wait", "epoll_pwait")
def _epoll_wait(thread: Thread, descriptor: Int, _events: int, _count: Int, timeout_ms: Int, mask: int) -> Outcome:
    thread.machine.virtual_files.update()
    if not timeout_ms:
        return None
    deadline_ns = thread.deadline_after(None if timeout_ms < 0 else timeout_ms * _MILLISECOND)
    if thread.process.may_have_signal or (mask and thread.call_name == "epoll_pwait"):
        thread.has_signal()
        return _block(thread, ((descriptor, select.POLLIN),), deadline_ns)
    return _wait_for_events(thread, descriptor, deadline_ns)


def _wait_for_events(thread: Thread, descriptor: int, deadline_ns: int | None) -> Waiting[int | None]:
    """Wait before the call and not after an attempt. That saves two of three stops in each turn of an event loop."""
    while True:
        poll = select.poll()
        poll.register(copy := thread.process.copy_descriptor(descriptor), select.POLLIN)
        if poll.poll(0):
            os.close(copy)
            return None
        woken = yield Wait(deadline_ns, None, ((copy, select.POLLIN),))
        if woken is Woken.TIMEOUT:
            return 0
        if thread.process.may_have_signal:
            return (yield from _block(thread, ((descriptor, select.POLLIN),), deadline_ns))


def _block(thread: Thread, descriptors: Sequence[tuple[int, int]], deadline_ns: int | None) -> Waiting[int | None]:
    result = yield from thread.block(descriptors, deadline_ns)
    return 0 if result == TIMED_OUT else result


@handles("poll", "ppoll")
def _poll(thread: Thread, address: int, count: Int, timeout: int) -> Waiting[int | None]:
    thread.machine.virtual_files.update()
    if thread.call_name == "poll":
        timeout_ns, timeout = None if timeout & 1 << 31 else (timeout & 0xFFFF_FFFF) * _MILLISECOND, 0
    else:
        timeout_ns = thread.read_time(timeout) if timeout else None
    if timeout_ns == 0:
        return None
    entries = struct.iter_unpack("iHH", thread.read(address, 8 * count) if count else b"")
    deadline_ns = thread.deadline_after(timeout_ns)
    result = yield from _block(thread, [(number, events) for number, events, _ in entries if number >= 0], deadline_ns)
    _store_time_left(thread, timeout, deadline_ns, 1)
    return result


@handles("select", "pselect6")
def _select(thread: Thread, count: Int, reading: int, writing: int, urgent: int, timeout: int) -> Waiting[int | None]:
    thread.machine.virtual_files.update()
    unit_ns = _MICROSECOND if thread.call_name == "select" else 1
    timeout_ns = thread.read_time(timeout, unit_ns) if timeout else None
    if timeout_ns == 0:
        return None
    size = (count + 63) // 64 * 8
    sets = [
        pair
        for pair in ((reading, select.POLLIN), (writing, select.POLLOUT), (urgent, select.POLLPRI))
        if pair[0] and size
    ]
    descriptors = []
    for address, event in sets:
        bits = int.from_bytes(thread.read(address, size), "little")
        descriptors += [(number, event) for number in range(min(bits.bit_length(), count)) if bits >> number & 1]
    deadline_ns = thread.deadline_after(timeout_ns)
    result = thread.attempt()
    if result is None:
        # `poll` reports each hangup, but `select` only as readable. Waiting for such a descriptor would end at once, for ever.
        descriptors = [pair for pair in descriptors if pair[1] == select.POLLIN or not _is_ready(thread, *pair)]
        result = yield from thread.wait_to_restart(descriptors, deadline_ns)
    _store_time_left(thread, timeout, deadline_ns, unit_ns)
    if result != TIMED_OUT:
        return result
    for address, _ in sets:
        thread.write(address, bytes(size))
    return 0


def _is_ready(thread: Thread, descriptor: int, event: int) -> bool:
    poll = select.poll()
    poll.register(copy := thread.process.copy_descriptor(descriptor), event)
    try:
        return bool(poll.poll(0))
    finally:
        os.close(copy)


def _store_time_left(thread: Thread, address: int, deadline_ns: int | None, unit_ns: int) -> None:
    """Overwrite the real time that the kernel has stored."""
    if deadline_ns is not None:
        thread.write_time(address, max(deadline_ns - thread.machine.scheduler.now_ns, 0), unit_ns)


# --- control ---------------------------------------------------------------------------------------------------------

PLAIN_COMMANDS: Final = (fcntl.F_DUPFD, fcntl.F_GETFD, fcntl.F_SETFD, fcntl.F_GETFL, fcntl.F_SETFL, 1030)
"""Commands of `fcntl` that run without a stop. The last is F_DUPFD_CLOEXEC."""
_GET_LOCK, _WAIT_FOR_LOCK = (5, 36), (7, 38)
_OTHER_COMMANDS: Final = (6, 37, *range(1031, 1039))
"""Locks without waiting, sizes of pipes, seals and hints."""
_LOCK_OWNER_AT: Final = 24
_SOCKET_REQUESTS: Final = range(0x8900, 0x8A00)
_REQUESTS_OF_TERMINALS: Final = range(0x5400, 0x5500)


@handles("fcntl")
def _fcntl(thread: Thread, descriptor: Int, command: Int, argument: int) -> Outcome:
    if command in _WAIT_FOR_LOCK:
        return thread.retry()
    if command in _GET_LOCK:
        if not thread.run() and thread.unpack("h", argument)[0] != fcntl.F_UNLCK:
            (owner,) = thread.unpack("i", argument + _LOCK_OWNER_AT)
            thread.pack(
                "i", argument + _LOCK_OWNER_AT, thread.machine.processes.virtual_id(owner) if owner > 0 else owner
            )
        return None
    if command == fcntl.F_SETOWN:
        process = thread.machine.processes.thread(argument & 0xFFFF_FFFF).process
        thread.machine.sigio_owners[process] = None
        return thread.run(descriptor, command, process.pid)
    if command not in _OTHER_COMMANDS:
        raise NotSimulatedCallError(f"fcntl command {command}", errno.EINVAL)
    return None


@handles("flock")
def _flock(thread: Thread, descriptor: Int, operation: Int) -> Outcome:
    if operation & fcntl.LOCK_EX:  # on a real file it would stop real processes
        thread.machine.files.check_change(thread, "", f"/proc/{thread.tid}/fd/{descriptor}", Change.CONTENT)
    return thread.retry()


@handles("ioctl")
def _ioctl(thread: Thread, descriptor: Int, request: Int, argument: int) -> Outcome:
    link = link_of(thread, descriptor)
    virtual = thread.machine.virtual_files.by_link.get(link)
    if request in _SOCKET_REQUESTS and link.startswith("socket:"):
        return thread.machine.interfaces.control(thread, request, argument)
    if virtual is not None and request in {termios.FIONREAD, termios.TIOCOUTQ}:
        thread.pack("i", argument, virtual.file.unread() if request == termios.FIONREAD else virtual.file.unsent())
        return 0
    if request not in _REQUESTS_OF_TERMINALS:  # the others belong to devices and file systems, which may lack any
        raise failure(errno.ENOTTY)
    return FREE


@handles("getrandom")
def _getrandom(thread: Thread, address: int, size: int) -> Outcome:
    return _scatter(thread, ((address, size),), thread.machine.random.randbytes(min(size, _MAX_RANDOM_BYTES)))
