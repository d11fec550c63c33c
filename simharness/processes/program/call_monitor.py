"""Decide, in the engine, whether a program's system calls may run (see `seccomp_unotify(2)`).

Programs are forked from a *template* process and inherit its seccomp filter (`guest/sandbox.py`).
The filter suspends risky calls until this monitor answers, so the engine sees them even if C code
makes the call and ignores the error. Besides running normally, a call can end in three ways:

- An *escape* would affect the real machine. The call is denied, and the run is aborted.
- A *refusal* is a file change that Linux would deny to an ordinary user. It fails with that errno.
- A simulated fault makes the call fail, or stops the process before it.

This guards against accidents, not attacks: another thread could change a path after the check.

`containment/system_calls.py` describes each suspended call: the resource that it uses, and which
arguments hold paths or a `target` (a process id or socket address). Faults come from the peer's
`ProgramDisk`, which sees each allowed file change first, and injects a fault by raising an exception.
A *turn* is one stretch in which a program runs, until all its threads wait.
"""

import errno
import os
import select
import socket
import struct
import weakref
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from simharness.processes.containment import notifications
from simharness.processes.containment.confinement import signal_thread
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
from simharness.processes.disk.disk_calls import SYNC_CALLS, ProcessStoppedError, ProgramDisk
from simharness.processes.disk.power_loss import FinishSync
from simharness.processes.shared.outside import raise_if_disk_full
from simharness.processes.shared.process_protocol import DUMP_SIGNAL, POWER_SIGNAL, SLOW_SYNC_SIGNAL, STOP_SIGNAL
from simharness.simulator.disk.interface import DiskError, PowerLostError
from simharness.support.child_process import real_seconds

_MSGHDR_NAME: Final = struct.Struct("=QI")
"""The start of `msghdr`: a pointer to the destination address, and its size."""

# A decision is either a positive errno or one of these values.
_RUN_CALL: Final = 0
_SKIP_CALL: Final = -1
"""Report success without running the call."""
_REPEAT_CALL: Final = -2
"""Interrupt the call with `SLOW_SYNC_SIGNAL`. The kernel repeats the call when the signal handler returns."""

# Fields of `sockaddr_un`, `sockaddr_in` and `sockaddr_in6`.
_UNIX_PATH: Final = slice(2, None)
_PORT: Final = slice(2, 4)
_IPV4_ADDRESS: Final = slice(4, 8)
_IPV6_ADDRESS: Final = slice(8, 24)

_AT_SYMLINK_NOFOLLOW: Final = 0x100
_AF_NETLINK: Final = 16
_USER_DATABASES: Final = ("/var/run/nscd/", "/run/nscd/", "/run/systemd/userdb/", "/var/lib/sss/", "/run/nslcd/")
"""The C library asks these servers about users and groups. If they are missing, it reads `/etc/passwd`."""
_MAX_SETTLE_SECONDS: Final = 0.2


@dataclass
class MonitoredProgram:
    """What one program may change, and what the monitor has seen it do."""

    access: WriteAccess
    disk: ProgramDisk
    project: tuple[str, ...]
    """The user's real directories, which help to tell escapes from refusals."""
    refusals: list[Refusal] = field(default_factory=list)
    """The refused file changes. `ProgramHost` records and clears them after each turn."""
    own_signals: set[int] = field(default_factory=set)
    """The real signals that the process has sent to itself."""
    power_loss: PowerLostError | None = None
    """Set once a call has lost power. The process has then been told to end its turn."""
    has_changed_files: bool = False
    """Whether the process has changed a file other than bytecode."""
    is_disk_slow: bool = False
    """Whether a `SlowDisk` fault is active in this turn."""
    _syncs: dict[int, FinishSync] = field(default_factory=dict)
    """The unfinished sync of each thread. `guest/syncs.py` explains how the program waits for it."""
    _interrupted_call: CallingThread | None = None
    """The call that has begun a sync on a slow disk, until the kernel repeats it."""

    def decide_disk_call(self, call: SystemCall, caller: CallingThread) -> int:
        """Show the disk a call on an open file. Return `_RUN_CALL`, `_SKIP_CALL` or `_REPEAT_CALL`."""
        decision_for_sync = _SKIP_CALL if call.name in SYNC_CALLS else _RUN_CALL
        if caller == self._interrupted_call:
            self._interrupted_call = None
            return decision_for_sync
        self._finish_sync(caller.thread)  # the thread runs, so its previous sync has returned
        finish_sync = self.disk.before_descriptor_call(call, caller)
        if finish_sync is None:
            return _RUN_CALL
        if not caller.is_scheduled:  # a thread of a C library cannot wait in virtual time
            finish_sync()
            return decision_for_sync
        self._syncs[caller.thread] = finish_sync
        if self.is_disk_slow:
            self._interrupted_call = caller
            return _REPEAT_CALL
        return decision_for_sync

    def end_turn(self, syncing_threads: tuple[int, ...]) -> None:
        """Finish the syncs that have returned in this turn."""
        for thread in list(self._syncs):
            if thread not in syncing_threads:
                self._finish_sync(thread)

    def _finish_sync(self, thread: int) -> None:
        if thread in self._syncs:
            self._syncs.pop(thread)()


class CallMonitor:
    """Answers the system calls of one template and its programs.

    For each program, call `allow` after the fork, `wait` in every turn, `settle` before the kill and
    `forget` after it. The monitor has no thread, so calls are only answered in `wait` and `settle`.

    Args:
        listener: The filter's notification descriptor. If the kernel offers none, pass None, and
            `wait` and `settle` return immediately.
        template_pid: The template's process id.
        paths: The paths that the template may change.
    """

    def __init__(self, listener: int | None, template_pid: int, paths: tuple[str, ...]) -> None:
        self._listener = listener
        self._template_pid = template_pid
        self._template_paths = paths
        self.is_active = listener is not None
        self.template_may_fork = False
        """Set once the template has finished its imports, and only forks and kills programs."""

        self.programs: dict[int, MonitoredProgram] = {}
        """The programs between `allow` and `forget`, by process id. Other callers get the template's paths."""
        self._escapes: dict[int, EscapeError] = {}
        """The first escape of each process, until `wait` or `settle` raises it."""
        if listener is not None:
            self._calls = calls_by_number(os.uname().machine)
            weakref.finalize(self, os.close, listener).atexit = False

    def allow(self, pid: int, paths: tuple[str, ...], disk: ProgramDisk, project: tuple[str, ...]) -> None:
        """Let a process change `paths`, and report each change to `disk`."""
        self.programs[pid] = MonitoredProgram(WriteAccess(pid, paths), disk, project)

    def forget(self, pid: int) -> None:
        """Forget a process that has ended."""
        self.programs.pop(pid, None)
        self._escapes.pop(pid, None)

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
            remaining_ms = None if deadline is None else (deadline - real_seconds()) * 1000
            if remaining_ms is not None and remaining_ms <= 0:
                raise BlockingIOError
            ready = poll.poll(remaining_ms)
            if not ready:
                raise BlockingIOError
            if (self._listener, select.POLLIN) not in ready:
                return
            self._answer_next_call(self._listener)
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
                self._answer_next_call(self._listener)
            elif not is_busy:
                return
        raise self._escapes.pop(pid)

    def _answer_next_call(self, listener: int) -> None:
        """Receive one suspended call, and resume, fail or interrupt it."""
        with suppress(FileNotFoundError, ProcessLookupError):  # a signal has interrupted the call, or killed the caller
            cookie, thread, number, arguments = notifications.receive(listener)
            if thread in self.programs or thread == self._template_pid:
                # A main thread's id is the process id.
                caller = CallingThread(thread, thread, arguments)
            else:
                caller = _identify_thread(thread, arguments)
            try:
                decision = self._decide(self._calls[number], caller)
            except EscapeError as escape:
                decision = errno.EPERM
                if caller.pid not in self._escapes:
                    self._escapes[caller.pid] = escape
                    os.kill(caller.pid, DUMP_SIGNAL)  # the report needs a stack trace
            except PowerLostError as lost:
                program = self.programs[caller.pid]  # only a program's disk raises this
                if program.power_loss is None:
                    program.power_loss = lost
                if program.power_loss is lost:
                    os.kill(thread, POWER_SIGNAL)  # an interrupted call needs no response
                return
            except ProcessStoppedError:
                os.kill(thread, STOP_SIGNAL)
                return
            except DiskError as disk_error:
                decision = disk_error.errno or errno.EIO
            except (OSError, OverflowError) as failure:
                raise_if_disk_full(failure)
                decision = errno.EFAULT  # an argument points to unreadable memory
            _respond(listener, cookie, caller, decision)

    def _decide(self, call: SystemCall, caller: CallingThread) -> int:
        """Return `_RUN_CALL`, `_SKIP_CALL`, `_REPEAT_CALL`, or the errno with which the call should fail.

        Raises:
            EscapeError: If the call is forbidden.
        """
        program = self.programs.get(caller.pid)
        if call.resource is Resource.DISK:
            return _RUN_CALL if program is None else program.decide_disk_call(call, caller)
        if call.resource is Resource.FILE:
            return self._check_files(call, caller, program)
        if call.resource is Resource.NETWORK:
            return _check_network(call, caller)
        if caller.pid == self._template_pid and self.template_may_fork and call.name in {"clone", "fork", "kill"}:
            return _RUN_CALL
        # A process may act on itself and on its own threads.
        if call.target is not None and Path(f"/proc/{caller.pid}/task/{caller.integer(call.target)}").exists():
            if call.resource is Resource.SIGNAL and program is not None:
                # These two calls take a thread id between the process id and the signal.
                signal_index = 2 if call.name in {"tgkill", "rt_tgsigqueueinfo"} else 1
                number = caller.integer(signal_index)
                program.own_signals.add(number)
            return _RUN_CALL
        remedy = PROCESS_REMEDY if call.resource is Resource.NEW_PROCESS else MACHINE_REMEDY
        raise EscapeError(f"the system call {call.name}", remedy)

    def _check_files(self, call: SystemCall, caller: CallingThread, program: MonitoredProgram | None) -> int:
        """Decide about a change of files, as `_decide` does. `program` is None for the template."""
        access = WriteAccess(caller.pid, self._template_paths) if program is None else program.access
        targets = []
        for argument in call.paths:
            raw_path, path = caller.path(argument)
            is_link = argument.flags is not None and caller.arguments[argument.flags] & _AT_SYMLINK_NOFOLLOW
            change = Change.LINK if is_link and raw_path else argument.change
            target = access.resolve(path, follow=change is Change.CONTENT)
            if objection := access.objection_to_resolved(target, change):
                # A template has no project, so for it every denied change is an escape. The module
                # is then not preloaded, and each peer makes the call and records the refusal itself.
                need = call.need_of(argument, caller.arguments)
                if program is not None and (refusal := refusal_of(path, target, need, program.project)):
                    program.refusals.append(refusal)
                    return refusal.code
                raise EscapeError(f"the system call {call.name}" + (f"({raw_path!r})" if raw_path else ""), objection)
            targets.append(access.resolve(path, follow=argument.change is Change.CONTENT))
            if targets[-1] in DEVICES and any(word in call.name for word in ("chmod", "chown", "xattr", "link")):
                # Writing to these devices is allowed, but as root this call would alter the real node.
                raise EscapeError(f"the system call {call.name}({targets[-1]!r})", MACHINE_REMEDY)
        if program is not None:
            changed = [target for target in targets if target not in DEVICES]
            program.has_changed_files |= not all(target.startswith(self._template_paths) for target in changed)
            program.disk.before_path_call(call, caller, targets)
        return _RUN_CALL


def _respond(listener: int, cookie: int, caller: CallingThread, decision: int) -> None:
    """Carry out the decision about a suspended call."""
    if decision == _REPEAT_CALL:
        signal_thread(caller.pid, caller.thread, SLOW_SYNC_SIGNAL)
        return
    error_number = 0 if decision == _SKIP_CALL else decision
    notifications.respond(listener, cookie, run=decision == _RUN_CALL, error_number=error_number)


def _check_network(call: SystemCall, caller: CallingThread) -> int:
    """Decide about a call on a real socket, as `CallMonitor._decide` does."""
    if call.target is None:
        raise EscapeError(f"the system call {call.name}", NETWORK_REMEDY)
    pointer = caller.arguments[call.target]
    size = caller.arguments[call.target + 1]
    if call.name in {"sendmsg", "sendmmsg"}:
        pointer, size = _MSGHDR_NAME.unpack(caller.read(pointer, _MSGHDR_NAME.size))
    if not pointer:
        # Without an address, the socket must be connected. Only pairs within the process are.
        return _RUN_CALL
    address = caller.read(pointer, min(size, MAX_PATH)).ljust(_IPV6_ADDRESS.stop, b"\0")
    (family,) = struct.unpack_from("=H", address)
    if family == _AF_NETLINK:  # the C library asks the kernel for the network interfaces
        return _RUN_CALL
    address_text = f"address family {family}"
    if family == socket.AF_UNIX:
        path, _, _ = address[_UNIX_PATH].partition(b"\0")
        address_text = os.fsdecode(path) or "an abstract address"
        if address_text.startswith(_USER_DATABASES):
            return errno.ENOENT
    elif family in {socket.AF_INET, socket.AF_INET6}:
        port = int.from_bytes(address[_PORT], "big")
        if call.name == "bind" and not port:  # libraries do this to test for IPv6 support
            return _RUN_CALL
        packed_ip = address[_IPV4_ADDRESS if family == socket.AF_INET else _IPV6_ADDRESS]
        address_text = f"{socket.inet_ntop(family, packed_ip)}, port {port}"
    raise EscapeError(f"the system call {call.name}({address_text})", NETWORK_REMEDY)


def _identify_thread(thread: int, arguments: tuple[int, ...]) -> CallingThread:
    """Identify a caller other than a main thread.

    Threads that our scheduler controls are named after their id (`sandbox.mark_as_scheduled`).
    """
    status = Path(f"/proc/{thread}/status").read_bytes()
    pid = int(status.partition(b"\nTgid:")[2].split()[0])
    return CallingThread(pid, thread, arguments, is_scheduled=status.startswith(b"Name:\t%d\n" % thread))


def _has_running_threads(pid: int) -> bool:
    """Return whether a process has several threads, of which one runs or waits for the disk."""
    try:
        threads = notifications.threads_of(pid)
        return len(threads) > 1 and notifications.is_any_running(threads)
    except OSError:  # a thread has just ended
        return True
