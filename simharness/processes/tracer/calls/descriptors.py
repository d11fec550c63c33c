"""Handle the system calls that read, write and control file descriptors.

A handler classifies a descriptor by its *link*, the target of `/proc/PID/fd/N`:

- *Virtual* files, such as TCP sockets and timerfds, are simulated. See `sockets.py`.
- Random devices return seeded bytes, and stdout and stderr are captured.
- Regular files never block, so the kernel runs the call. Writes first pass the simulated disk.
- Pipes, Unix sockets and the like are *real*, and could block.

The traced program (the *guest*) must never block in the kernel. `Thread.attempt` runs a call so
that it gives up instead; the handler then waits in virtual time and has the call restarted.
`handler.py` explains what handlers return.
"""

import errno
import os
import select
import socket
import stat
from collections.abc import Generator, Sequence
from typing import Final

from simharness.processes.containment.write_access import Change
from simharness.processes.net.control_messages import ControlMessage
from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import INT, LONG, UINT, Int, as_uint
from simharness.processes.tracer.abi.fcntl import (
    F_ADD_SEALS,
    F_DUPFD,
    F_DUPFD_CLOEXEC,
    F_GET_FILE_RW_HINT,
    F_GET_RW_HINT,
    F_GET_SEALS,
    F_GETFD,
    F_GETFL,
    F_GETLK,
    F_GETPIPE_SZ,
    F_OFD_GETLK,
    F_OFD_SETLK,
    F_OFD_SETLKW,
    F_SET_FILE_RW_HINT,
    F_SET_RW_HINT,
    F_SETFD,
    F_SETFL,
    F_SETLK,
    F_SETLKW,
    F_SETOWN,
    F_SETPIPE_SZ,
    F_UNLCK,
    LOCK_EX,
    Flock,
)
from simharness.processes.tracer.abi.ioctl import FIONREAD, TIOCOUTQ, is_socket_request, is_terminal_request
from simharness.processes.tracer.abi.limits import UIO_MAXIOV
from simharness.processes.tracer.abi.signalfd import SignalfdSigInfo
from simharness.processes.tracer.abi.socket import (
    MSG_DONTWAIT,
    MSG_NOSIGNAL,
    MSG_PEEK,
    MSG_WAITALL,
    IoVec,
    MMsgHdr,
    MsgHdr,
)
from simharness.processes.tracer.call_results import DONE, RESTART, RUN, RUN_FREE, CallAction, NotSimulatedCallError
from simharness.processes.tracer.calls import signals, sockets
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import Blocking, HandlerResult, Thread, Wait, Waiting, Woken
from simharness.processes.tracer.virtual_files import guest_socket, link_of
from simharness.processes.tracer.volumes import LOCK_POLL_NS

Buffers = Sequence[tuple[int, int]]
"""The address and the length of each part of the guest's memory that a call reads or writes."""
_RANDOM_DEVICES: Final = ("/dev/urandom", "/dev/random")
_MAX_RANDOM_BYTES: Final = 1 << 25
"""Like Linux, return at most 32 MiB per call. See `getrandom(2)`."""
_SIGNALFD: Final = "anon_inode:[signalfd]"
_STANDARD_OUTPUT: Final = 1
_STANDARD_ERROR: Final = 2
_MAX_LOG_ENTRY_BYTES: Final = 2**17
"""Go cuts the stack of a handler's panic at half of this."""
_SENDFILE_BYTES: Final = 65_536
"""`sendfile` may send less than it is asked for. The limit keeps a large file out of the tracer's memory."""
_NAME_LENGTH_OFFSET: Final = MsgHdr.offset("namelen")


def _read_iovecs(thread: Thread, address: int, count: int) -> Buffers:
    """Return an array of `struct iovec`."""
    if not 0 <= count <= UIO_MAXIOV:
        raise failure(errno.EINVAL)
    return [(buffer.base, buffer.len) for buffer in IoVec.read_array(thread, address, count)]


def _gather(thread: Thread, buffers: Buffers) -> bytes:
    return b"".join([thread.read(address, length) for address, length in buffers if length])


def _scatter(thread: Thread, buffers: Buffers, data: bytes) -> int:
    """Spread data over the guest's buffers, and return how many bytes fit."""
    start = 0
    for address, length in buffers:
        if length and start < len(data):
            thread.write(address, data[start : start + length])
            start += length
    return min(start, len(data))


def _total_size(buffers: Buffers) -> int:
    return sum([length for _, length in buffers])


# --- reading and writing ---------------------------------------------------------------------------------------------


@handles("read")
def _read(machine: Machine, thread: Thread, descriptor: Int, address: int, size: int) -> HandlerResult:
    return _receive(machine, thread, descriptor, ((address, size),))


@handles("readv")
def _readv(machine: Machine, thread: Thread, descriptor: Int, address: int, count: Int) -> HandlerResult:
    return _receive(machine, thread, descriptor, _read_iovecs(thread, address, count))


@handles("pread64", "preadv")
def _pread(machine: Machine, thread: Thread, descriptor: Int, address: int, size: int) -> HandlerResult:
    link = link_of(thread, descriptor)
    if link in _RANDOM_DEVICES:
        read_handler = _read if thread.call_name == "pread64" else _readv
        return read_handler(machine, thread, descriptor, address, size)
    return RUN if machine.files.is_private(link) else RUN_FREE


@handles("recvfrom")
def _recvfrom(
    machine: Machine, thread: Thread, descriptor: Int, address: int, size: int, flags: Int, name_at: int, length_at: int
) -> HandlerResult:
    return _receive(machine, thread, descriptor, ((address, size),), flags, sockets.Sender(name_at, length_at))


@handles("recvmsg")
def _recvmsg(machine: Machine, thread: Thread, descriptor: Int, message: int, flags: Int) -> HandlerResult:
    header = MsgHdr.read(thread, message)
    sender = sockets.Sender(header.name, message + _NAME_LENGTH_OFFSET, message)
    return _receive(machine, thread, descriptor, _read_iovecs(thread, header.iov, header.iovlen), flags, sender)


def _receive(
    machine: Machine,
    thread: Thread,
    descriptor: int,
    buffers: Buffers,
    flags: int = 0,
    sender: "sockets.Sender | None" = None,
) -> HandlerResult:
    """Dispatch a read by the kind of file. Only `recvfrom` and `recvmsg` pass a `sender`."""
    link = link_of(thread, descriptor)
    if (virtual := machine.virtual_files.by_link.get(link)) is not None:
        return sockets.receive(
            thread,
            descriptor,
            virtual,
            _total_size(buffers),
            flags,
            sender,
            lambda data: _scatter(thread, buffers, data),
        )
    if link in _RANDOM_DEVICES:
        return _scatter(thread, buffers, machine.random.randbytes(min(_total_size(buffers), _MAX_RANDOM_BYTES)))
    if _never_blocks(machine, thread, descriptor, link):
        return RUN if machine.files.is_private(link) else RUN_FREE
    return _receive_real(machine, thread, descriptor, buffers, flags, link, sender)


def _never_blocks(machine: Machine, thread: Thread, descriptor: int, link: str) -> bool:
    """Return whether a descriptor refers to a file with a path, other than a FIFO."""
    if not link.startswith("/"):
        return False
    if not machine.disk.has_fifos:
        return True
    return not stat.S_ISFIFO(os.stat(f"fd/{descriptor}", dir_fd=thread.process.directory).st_mode)


def _receive_real(
    machine: Machine,
    thread: Thread,
    descriptor: int,
    buffers: Buffers,
    flags: int,
    link: str,
    sender: "sockets.Sender | None",
) -> Waiting[int | CallAction]:
    """Let the kernel read, then replace any real pids and socket paths in the result."""
    capacity = 0 if sender is None else sockets.capacity_of(thread, sender.name, sender.length)
    result = yield from _transfer(thread, descriptor, select.POLLIN, flags, link)
    if result is RESTART or result < 0:
        return result
    if link == _SIGNALFD:
        start, _ = buffers[0]
        for address in range(start, start + result, SignalfdSigInfo.SIZE):
            signals.translate_read_info(machine, thread, address)
    if sender is not None:
        sockets.translate_unix_name(machine, thread, sender.name, sender.length, capacity)
    if flags & (MSG_WAITALL | MSG_PEEK | MSG_DONTWAIT) == MSG_WAITALL:
        return (yield from _finish_partial_transfer(thread, descriptor, buffers, result, select.POLLIN, link))
    return result


def _transfer(thread: Thread, descriptor: int, event: int, flags: int, link: str) -> Blocking:
    """Attempt a read or write on a real file. If it would block, wait for `event` and restart."""
    result = thread.attempt()
    if result is not None:
        return result
    if flags & MSG_DONTWAIT:
        return RESTART
    timeout_ns = sockets.timeout_ns_of(thread, descriptor, event) if link.startswith("socket:") else None
    return (yield from thread.wait_to_restart(((descriptor, event),), thread.deadline_after(timeout_ns)))


def _finish_partial_transfer(
    thread: Thread, descriptor: int, buffers: Buffers, transferred: int, event: int, link: str
) -> Waiting[int]:
    """Transfer the rest of a blocking call's data, and return the total byte count.

    An attempt returns a short count where Linux would have blocked halfway. Restarting the call
    would repeat the first part, so issue new calls for the remainder. As on Linux, a signal, a
    timeout or an error ends the transfer early.
    """
    if not 0 < transferred < _total_size(buffers) or not sockets.is_blocking(thread, descriptor):
        return transferred
    call_name = "write"
    deadline_ns = None
    buffer_start = 0
    if link.startswith("socket:"):
        with guest_socket(thread, descriptor) as sock:
            if sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) != socket.SOCK_STREAM:
                return transferred
        call_name = "recvfrom" if event == select.POLLIN else "sendto"
        deadline_ns = thread.deadline_after(sockets.timeout_ns_of(thread, descriptor, event))
    for address, length in buffers:
        while transferred < buffer_start + length:
            if thread.has_signal():
                return transferred
            woken = yield Wait(deadline_ns, None, thread.copies_of(((descriptor, event),)))
            if woken is Woken.TIMEOUT or thread.has_signal():
                return transferred
            thread.rewind()
            offset = transferred - buffer_start
            count = thread.attempt(descriptor, address + offset, length - offset, MSG_NOSIGNAL, 0, 0, name=call_name)
            if count is not None:
                if count <= 0:
                    return transferred
                transferred += count
            thread.finish(transferred)
        buffer_start += length
    return transferred


@handles("write", "pwrite64")
def _write(machine: Machine, thread: Thread, descriptor: Int, address: int, size: int) -> HandlerResult:
    return _send(machine, thread, descriptor, ((address, size),))


@handles("writev", "pwritev")
def _writev(machine: Machine, thread: Thread, descriptor: Int, address: int, count: Int) -> HandlerResult:
    return _send(machine, thread, descriptor, _read_iovecs(thread, address, count))


@handles("sendto")
def _sendto(
    machine: Machine, thread: Thread, descriptor: Int, address: int, size: int, flags: Int, name: int, length: Int
) -> HandlerResult:
    target = thread.read(name, length) if name and length else b""
    return _send(machine, thread, descriptor, ((address, size),), flags, target)


@handles("sendmsg")
def _sendmsg(machine: Machine, thread: Thread, descriptor: Int, message: int, flags: Int) -> HandlerResult:
    header = MsgHdr.read(thread, message)
    control = sockets.read_control_messages(machine, thread, descriptor, header)
    target = thread.read(header.name, header.namelen) if header.name and header.namelen else b""
    return _send(machine, thread, descriptor, _read_iovecs(thread, header.iov, header.iovlen), flags, target, control)


@handles("sendmmsg", "recvmmsg")
def _transfer_first_message(
    machine: Machine, thread: Thread, descriptor: Int, messages: int, count: Int, flags: Int
) -> Waiting[int | CallAction]:
    """Transfer only the first message. Callers of both calls must expect a partial result."""
    if machine.virtual_files.find(thread, descriptor) is None:
        raise failure(errno.ENOSYS)  # callers then use `sendmsg`
    if not count:
        return 0
    handler = _sendmsg if thread.call_name == "sendmmsg" else _recvmsg
    handler_result = handler(machine, thread, descriptor, messages, flags)
    assert isinstance(handler_result, Generator), "each transfer of a virtual file may wait"
    size = yield from handler_result
    assert isinstance(size, int), "the kernel runs no transfer of a virtual file"
    UINT.store(thread, messages + MMsgHdr.offset("len"), size)
    return 1


def _send(
    machine: Machine,
    thread: Thread,
    descriptor: int,
    buffers: Buffers,
    flags: int = 0,
    target: bytes = b"",
    control: Sequence[ControlMessage] = (),
) -> HandlerResult:
    """Dispatch a write by the kind of file. `target` is the destination `sockaddr`, or empty."""
    link = link_of(thread, descriptor)
    if (virtual := machine.virtual_files.by_link.get(link)) is not None:
        return sockets.send(machine, thread, descriptor, virtual, _gather(thread, buffers), flags, target, control)
    if thread.process.stack_dump is not None and descriptor in (_STANDARD_OUTPUT, _STANDARD_ERROR):
        thread.process.stack_dump += _gather(thread, buffers)
        return _total_size(buffers)
    if descriptor == _STANDARD_ERROR and not thread.process.is_warm and thread.restarted is None:
        # A parent may collect this output, but a panic must still count. Our code in Python reports errors itself.
        thread.process.error_output.write(_gather(thread, buffers), machine.scheduler.now_ns)
    elif thread.process.go_monitor and thread.restarted is None and buffers and buffers[0][1] <= _MAX_LOG_ENTRY_BYTES:
        thread.process.error_output.write_elsewhere(_gather(thread, buffers[:1]), machine.scheduler.now_ns)
    if (stream := machine.streams.get(link)) is not None:
        data = _gather(thread, buffers)
        machine.output.write(thread, descriptor, stream, data)
        return len(data)
    if _never_blocks(machine, thread, descriptor, link):
        return machine.files.before_descriptor_call(thread, link)
    if target:
        return _send_to_name(machine, thread, descriptor, flags, target)
    return _send_real(machine, thread, descriptor, buffers, flags, link)


def _send_to_name(
    machine: Machine, thread: Thread, descriptor: int, flags: int, target: bytes
) -> Waiting[int | CallAction]:
    """Send a datagram to a named Unix socket.

    The sender cannot poll for room in the receiver's queue, so a blocked call is simply retried.
    """
    name_at, length = sockets.store_real_name(machine, thread, target)
    if thread.call_name == "sendto":
        *arguments, _, _ = thread.arguments
        arguments += name_at, length
    else:
        # The guest's header must not change, so pass a copy in scratch memory, after the name.
        _, message, *_ = thread.arguments
        header = MsgHdr.read(thread, message)
        header.name = name_at
        header.namelen = length
        header.write(thread, name_at + length)
        arguments = [descriptor, name_at + length]
    timeout_ns = None if flags & MSG_DONTWAIT else sockets.timeout_ns_of(thread, descriptor, select.POLLOUT)
    return (yield from thread.retry(thread.deadline_after(timeout_ns), *arguments))


def _send_real(machine: Machine, thread: Thread, descriptor: int, buffers: Buffers, flags: int, link: str) -> Blocking:
    result = yield from _transfer(thread, descriptor, select.POLLOUT, flags, link)
    if result is RESTART or flags & MSG_DONTWAIT:
        return result
    count = yield from _finish_partial_transfer(thread, descriptor, buffers, result, select.POLLOUT, link)
    captured = machine.captured_output
    if count > 0 and (pipe := captured.pipe_at(link)):
        captured.record(thread, pipe, _gather(thread, buffers)[:count])
    return count


@handles("sendfile")
def _sendfile(
    machine: Machine, thread: Thread, target: Int, source: Int, offset_at: int, size: int
) -> Waiting[int | CallAction]:
    """Emulate `sendfile` by reading the source in the tracer, unless the target is a regular file."""
    link = link_of(thread, target)
    virtual = machine.virtual_files.by_link.get(link)
    stream = machine.streams.get(link)
    if stream is None and _never_blocks(machine, thread, target, link):
        result = machine.files.before_descriptor_call(thread, link)
        return result if isinstance(result, int | CallAction) else (yield from result)
    source_copy = thread.process.copy_descriptor(source)
    try:
        offset = LONG.read(thread, offset_at) if offset_at else os.lseek(source_copy, 0, os.SEEK_CUR)
        data = os.pread(source_copy, min(size, _SENDFILE_BYTES), offset)
        if virtual is not None:
            count = yield from sockets.send(machine, thread, target, virtual, data, 0, b"")
        elif stream is not None:
            count = len(data)
            machine.output.write(thread, target, stream, data)
        else:
            # `Thread.attempt` relies on a pending interrupt, which makes `sendfile` send nothing.
            count = yield from _write_for_guest(thread, target, data)
            captured = machine.captured_output
            if count > 0 and (pipe := captured.pipe_at(link)):
                captured.record(thread, pipe, data[:count])
        LONG.store(thread, offset_at, offset + count)
        if not offset_at:
            os.lseek(source_copy, offset + count, os.SEEK_SET)
        return count
    finally:
        os.close(source_copy)


def _write_for_guest(thread: Thread, descriptor: int, data: bytes) -> Waiting[int]:
    """Wait until a pipe or Unix socket is writable, then write only as much as cannot block."""
    poll = select.poll()
    copy = thread.process.copy_descriptor(descriptor)
    poll.register(copy, select.POLLOUT)
    try:
        while not poll.poll(0):
            if os.get_blocking(copy):
                yield from thread.suspend(None, lambda: poll.poll(0))
            else:
                raise failure(errno.EAGAIN)
        return os.write(copy, data[: select.PIPE_BUF])
    finally:
        os.close(copy)


# --- control ---------------------------------------------------------------------------------------------------------

PLAIN_COMMANDS: Final = (F_DUPFD, F_GETFD, F_SETFD, F_GETFL, F_SETFL, F_DUPFD_CLOEXEC)
"""The `fcntl` commands that the seccomp filter lets through without involving the tracer."""
_KERNEL_COMMANDS: Final = (
    *(F_SETLK, F_OFD_SETLK, F_SETPIPE_SZ, F_GETPIPE_SZ, F_ADD_SEALS, F_GET_SEALS),
    *(F_GET_RW_HINT, F_SET_RW_HINT, F_GET_FILE_RW_HINT, F_SET_FILE_RW_HINT),
)
"""Commands that reach the handler but can run unchanged, as they neither block nor return a pid."""


@handles("fcntl")
def _fcntl(machine: Machine, thread: Thread, descriptor: Int, command: Int, argument: int) -> HandlerResult:
    if command in {F_SETLK, F_SETLKW, F_OFD_SETLK, F_OFD_SETLKW}:
        machine.files.note_lock(thread, descriptor, Flock.read(thread, argument).start)
    if command in {F_SETLKW, F_OFD_SETLKW}:
        return _take_lock(machine, thread, descriptor)
    if command in {F_GETLK, F_OFD_GETLK}:
        if thread.run() == 0:
            lock = Flock.read(thread, argument)
            # An open file description lock has no owning process, and reports the pid -1.
            if lock.type != F_UNLCK and lock.pid > 0:
                lock.pid = machine.processes.virtual_id(lock.pid)
                lock.write(thread, argument)
        return DONE
    if command == F_SETOWN:
        process = machine.processes.thread(as_uint(argument)).process
        machine.sigio_owners[process] = None
        return thread.run(descriptor, command, process.pid)
    if command not in _KERNEL_COMMANDS:
        raise NotSimulatedCallError(f"fcntl command {command}", errno.EINVAL)
    return RUN


@handles("flock")
def _flock(machine: Machine, thread: Thread, descriptor: Int, operation: Int) -> HandlerResult:
    # An exclusive lock counts as a write, since it could block processes outside the simulation.
    if operation & LOCK_EX:
        machine.files.check_change(thread, "", f"/proc/{thread.tid}/fd/{descriptor}", Change.CONTENT)
    return _take_lock(machine, thread, descriptor)


def _take_lock(machine: Machine, thread: Thread, descriptor: int) -> Blocking:
    """Run a call that may wait for a file lock."""
    if not machine.files.volume_of(link_of(thread, descriptor)):
        return (yield from thread.retry())
    result = thread.attempt()
    if result is not None:
        return result
    scheduler = thread.scheduler
    calls = scheduler.calls
    if not thread.has_signal():
        yield Wait(scheduler.now_ns + LOCK_POLL_NS, lambda: scheduler.calls != calls)
    thread.restart = Wait()
    return RESTART


@handles("ioctl")
def _ioctl(machine: Machine, thread: Thread, descriptor: Int, request: Int, argument: int) -> HandlerResult:
    link = link_of(thread, descriptor)
    virtual = machine.virtual_files.by_link.get(link)
    if is_socket_request(request) and link.startswith("socket:"):
        return machine.interfaces.control(thread, request, argument)
    if virtual is not None and request in {FIONREAD, TIOCOUTQ}:
        INT.store(thread, argument, virtual.file.unread() if request == FIONREAD else virtual.file.unsent())
        return 0
    # Other requests are specific to a device or file system, so callers must expect ENOTTY.
    if not is_terminal_request(request):
        raise failure(errno.ENOTTY)
    return RUN_FREE


@handles("getrandom")
def _getrandom(machine: Machine, thread: Thread, address: int, size: int) -> HandlerResult:
    return _scatter(thread, ((address, size),), machine.random.randbytes(min(size, _MAX_RANDOM_BYTES)))
