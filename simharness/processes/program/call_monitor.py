"""Decides, in the engine, about the system calls that the seccomp filter of a template passes on (`seccomp_unotify(2)`).

The calling thread waits in the kernel until the engine answers. So the engine learns of a forbidden call even if C code makes it
and ignores the error. This guards against accidents, not attacks: another thread could change a path after the check.
"""

import errno
import fcntl
import os
import select
import socket
import struct
import weakref
from contextlib import suppress
from pathlib import Path
from typing import Final

from simharness.processes.containment.permissions import Refusal, refusal_of
from simharness.processes.containment.system_calls import MAX_PATH, CallingThread, Resource, SystemCall, calls_by_number
from simharness.processes.containment.write_access import (
    DEVICES,
    MACHINE_REMEDY,
    NETWORK_REMEDY,
    PROCESS_REMEDY,
    Change,
    EscapeError,
    WriteAccess,
)
from simharness.processes.disk.disk_calls import ProcessStoppedError, ProgramDisk
from simharness.processes.shared.outside import raise_if_disk_full
from simharness.processes.shared.process_protocol import DUMP_SIGNAL, POWER_SIGNAL, STOP_SIGNAL
from simharness.simulator.disk.interface import DiskError, PowerLostError
from simharness.support.child_process import real_seconds

_RECEIVE: Final = 0xC0502100
_SEND: Final = 0xC0182101
_NOTIFICATION: Final = struct.Struct("=QIIiIQ6Q")
_RESPONSE: Final = struct.Struct("=QqiI")
_CONTINUE: Final = 1
_DONE: Final = -1
"""In place of an error: the call succeeds, but the kernel does not run it."""
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_AF_NETLINK: Final = 16
_USER_DATABASES: Final = ("/var/run/nscd/", "/run/nscd/", "/run/systemd/userdb/", "/var/lib/sss/", "/run/nslcd/")
"""The C library asks these servers about users and groups. If they are missing, it reads `/etc/passwd`."""
_MAX_SETTLE_SECONDS: Final = 0.2


class CallMonitor:
    """Answers the calls of one template and its programs.

    Args:
        listener: The descriptor of the filter. None if the kernel offers none; then `wait` returns at once.
        template_pid: The process of the template.
        paths: The paths that the template may change.
    """

    def __init__(self, listener: int | None, template_pid: int, paths: tuple[str, ...]) -> None:
        self._listener, self._template_pid, self._template_paths = listener, template_pid, paths
        self.is_active = listener is not None
        self.template_may_fork = False
        self._access: dict[int, WriteAccess] = {}
        self._disks: dict[int, ProgramDisk] = {}
        self._projects: dict[int, tuple[str, ...]] = {}
        self.refusals: dict[int, list[Refusal]] = {}
        """The changes of files that have failed as on Linux, by process. Its host takes them after each turn."""
        self.own_signals: dict[int, set[int]] = {}
        """The real signals that each process has sent to itself."""
        self._escapes: dict[int, EscapeError] = {}
        self.power_losses: dict[int, PowerLostError] = {}
        """The processes that have lost their power in a call. They have been told to end their turn."""
        if listener is not None:
            self._calls = calls_by_number(os.uname().machine)
            weakref.finalize(self, os.close, listener).atexit = False

    def allow(self, pid: int, paths: tuple[str, ...], disk: ProgramDisk, project: tuple[str, ...]) -> None:
        """Let a process change these paths. `disk` learns of each change. `project` is for `refusal_of`."""
        self._disks[pid], self._projects[pid] = disk, project
        self._access[pid] = WriteAccess(pid, paths)

    def forget(self, pid: int) -> None:
        """Forget a process that has ended."""
        self._access.pop(pid, None)
        self._disks.pop(pid, None)
        self._projects.pop(pid, None)
        self.refusals.pop(pid, None)
        self.power_losses.pop(pid, None)
        self._escapes.pop(pid, None)
        self.own_signals.pop(pid, None)

    def wait(self, pid: int, descriptor: int, seconds: int | None = None) -> None:
        """Answer calls until the process `pid` has written to `descriptor`, or has ended.

        Raises:
            EscapeError: If that process has made a forbidden call.
            BlockingIOError: If `seconds` of real time have passed.
        """
        if self._listener is None:
            return
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        poll.register(self._listener, select.POLLIN)
        deadline = None if seconds is None else real_seconds() + seconds
        while pid not in self._escapes:
            left_ms = None if deadline is None else (deadline - real_seconds()) * 1000
            if (left_ms is not None and left_ms <= 0) or not (ready := poll.poll(left_ms)):
                raise BlockingIOError
            if (self._listener, select.POLLIN) not in ready:
                return
            self._answer(self._listener)
        raise self._escapes.pop(pid)

    def settle(self, pid: int) -> None:
        """Answer calls until all threads of a process wait. Threads of C libraries still run after the last turn.

        Raises:
            EscapeError: If that process has made a forbidden call.
        """
        if self._listener is None:
            return
        poll = select.poll()
        poll.register(self._listener, select.POLLIN)
        deadline = real_seconds() + _MAX_SETTLE_SECONDS
        while pid not in self._escapes:
            is_busy = _has_running_threads(pid)
            if real_seconds() > deadline:
                return
            if (self._listener, select.POLLIN) in poll.poll(1 if is_busy else 0):
                self._answer(self._listener)
            elif not is_busy:
                return
        raise self._escapes.pop(pid)

    def _answer(self, listener: int) -> None:
        notification = bytearray(_NOTIFICATION.size)
        with suppress(FileNotFoundError, ProcessLookupError):  # a signal has interrupted the call, or killed the caller
            fcntl.ioctl(listener, _RECEIVE, notification)
            cookie, thread, _, number, _, _, *arguments = _NOTIFICATION.unpack(notification)
            is_main = thread in self._access or thread == self._template_pid
            caller = (
                CallingThread(thread, thread, tuple(arguments)) if is_main else _other_thread(thread, tuple(arguments))
            )
            try:
                error = self._decide(self._calls[number], caller)
            except EscapeError as escape:
                error = errno.EPERM
                if self._escapes.setdefault(caller.pid, escape) is escape:
                    os.kill(caller.pid, DUMP_SIGNAL)
            except PowerLostError as lost:
                if self.power_losses.setdefault(caller.pid, lost) is lost:
                    os.kill(thread, POWER_SIGNAL)  # it interrupts the call, which needs no answer then
                return
            except ProcessStoppedError:
                os.kill(thread, STOP_SIGNAL)
                return
            except DiskError as refusal:
                error = refusal.errno or errno.EIO
            except (OSError, OverflowError) as failure:
                raise_if_disk_full(failure)
                error = errno.EFAULT  # an argument points to no readable memory
            fcntl.ioctl(listener, _SEND, _RESPONSE.pack(cookie, 0, -max(error, 0), 0 if error else _CONTINUE))

    def _decide(self, call: SystemCall, caller: CallingThread) -> int:
        """Return 0 if the call may run, `_DONE`, or the error with which it fails without a report.

        Raises:
            EscapeError: If it is forbidden.
        """
        if call.resource is Resource.DISK:
            disk = self._disks.get(caller.pid)
            return _DONE if disk is not None and disk.before_descriptor_call(call, caller) else 0
        if call.resource is Resource.FILE:
            return self._check_files(call, caller)
        if call.resource is Resource.NETWORK:
            return _check_network(call, caller)
        if caller.pid == self._template_pid and self.template_may_fork and call.name in {"clone", "fork", "kill"}:
            return 0
        if call.target is not None and Path(f"/proc/{caller.pid}/task/{caller.integer(call.target)}").exists():
            if call.resource is Resource.SIGNAL:
                number = caller.integer(2 if call.name in {"tgkill", "rt_tgsigqueueinfo"} else 1)
                self.own_signals.setdefault(caller.pid, set()).add(number)
            return 0
        remedy = PROCESS_REMEDY if call.resource is Resource.NEW_PROCESS else MACHINE_REMEDY
        raise EscapeError(f"the system call {call.name}", remedy)

    def _check_files(self, call: SystemCall, caller: CallingThread) -> int:
        """Decide about a change of files, as `_decide` does."""
        access = self._access.get(caller.pid) or WriteAccess(caller.pid, self._template_paths)
        targets = []
        for argument in call.paths:
            raw_path, path = caller.path(argument)
            is_link = argument.flags is not None and caller.arguments[argument.flags] & _AT_SYMLINK_NOFOLLOW
            change = Change.LINK if is_link and raw_path else argument.change
            target = access.resolve(path, follow=change is Change.CONTENT)
            if objection := access.objection_to_resolved(target, change):
                # A template has no project. It gives up the module, so that each peer makes the call and records it.
                project, need = self._projects.get(caller.pid), call.need_of(argument, caller.arguments)
                if project is not None and (refusal := refusal_of(path, target, need, project)):
                    self.refusals.setdefault(caller.pid, []).append(refusal)
                    return refusal.code
                raise EscapeError(f"the system call {call.name}" + (f"({raw_path!r})" if raw_path else ""), objection)
            targets.append(access.resolve(path, follow=argument.change is Change.CONTENT))
            if targets[-1] in DEVICES and any(word in call.name for word in ("chmod", "chown", "xattr", "link")):
                raise EscapeError(f"the system call {call.name}({targets[-1]!r})", MACHINE_REMEDY)  # root could
        if (disk := self._disks.get(caller.pid)) is not None:
            disk.before_path_call(call, caller, targets)
        return 0


def _check_network(call: SystemCall, caller: CallingThread) -> int:
    """Decide about a call on a real socket, as `CallMonitor._decide` does."""
    if call.target is None:
        raise EscapeError(f"the system call {call.name}", NETWORK_REMEDY)
    pointer, size = caller.arguments[call.target], caller.arguments[call.target + 1]
    if call.name in {"sendmsg", "sendmmsg"}:
        pointer, size = struct.unpack("=QI", caller.read(pointer, 12))
    if not pointer:  # no socket is connected, except for a pair inside the process
        return 0
    address = caller.read(pointer, min(size, MAX_PATH)).ljust(24, b"\0")
    (family,) = struct.unpack_from("=H", address)
    if family == _AF_NETLINK:  # the C library asks the kernel for the network interfaces
        return 0
    address_text = f"address family {family}"
    if family == socket.AF_UNIX:
        address_text = os.fsdecode(address[2:].rstrip(b"\0").partition(b"\0")[0]) or "an abstract address"
        if address_text.startswith(_USER_DATABASES):
            return errno.ENOENT
    elif family in {socket.AF_INET, socket.AF_INET6}:
        port = int.from_bytes(address[2:4], "big")
        if call.name == "bind" and not port:  # a probe for IPv6
            return 0
        address_text = (
            f"{socket.inet_ntop(family, address[4:8] if family == socket.AF_INET else address[8:24])}, port {port}"
        )
    raise EscapeError(f"the system call {call.name}({address_text})", NETWORK_REMEDY)


def _other_thread(thread: int, arguments: tuple[int, ...]) -> CallingThread:
    """Return a caller that is not the main thread of its process. See `sandbox.mark_as_scheduled` for its name."""
    status = Path(f"/proc/{thread}/status").read_bytes()
    pid = int(status.partition(b"\nTgid:")[2].split()[0])
    return CallingThread(pid, thread, arguments, is_scheduled=status.startswith(b"Name:\t%d\n" % thread))


def _has_running_threads(pid: int) -> bool:
    """Return whether a process has several threads, of which one runs or waits for the disk."""
    try:
        threads = sorted(Path(f"/proc/{pid}/task").iterdir())
        return len(threads) > 1 and any(
            thread.joinpath("stat").read_bytes().rpartition(b") ")[2][:1] in b"RD" for thread in threads
        )
    except OSError:  # a thread has just ended
        return True
