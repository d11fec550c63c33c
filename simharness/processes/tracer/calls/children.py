"""Waiting for children, process groups and sessions.

The tracer keeps these relations itself, and is the real parent of every guest. The copy of a process in a snapshot's branch
could not get the copy of its parent as its real parent.
"""

import errno
import os
import signal
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import INT, Int, as_uint
from simharness.processes.tracer.abi.errno import ERESTARTSYS
from simharness.processes.tracer.abi.resource import Rusage
from simharness.processes.tracer.abi.siginfo import SA_NOCLDWAIT, SigAction, SigInfo
from simharness.processes.tracer.abi.wait import WALL, WCLONE, WNOTHREAD
from simharness.processes.tracer.calls import signals
from simharness.processes.tracer.calls.action import RUN_FREE
from simharness.processes.tracer.calls.handler import HandlerResult, handles
from simharness.processes.tracer.calls.identity import USER_ID
from simharness.processes.tracer.threads import INIT_ID, Blocking, Process, Thread, signal_bit

_OWN_GROUP, _ANY_CHILD = 0, -1
"""What `wait4` takes in place of an id. Any other negative id is that of a group."""
_WAIT4_OPTIONS: Final = os.WNOHANG | os.WUNTRACED | os.WCONTINUED | WNOTHREAD | WALL | WCLONE
_WAITID_OPTIONS: Final = _WAIT4_OPTIONS | os.WEXITED | os.WNOWAIT


def tell_parent(child: Process) -> bool:
    """Send the signal for the end of a process to its parent. Return whether the process stays as a zombie."""
    parent = child.parent
    if parent is None:
        return False
    is_plain = child.exit_signal == signal.SIGCHLD
    if is_plain and parent.threads[0].signal_masks().ignored & signal_bit(signal.SIGCHLD):
        return False
    if 0 < child.exit_signal < signal.NSIG:
        signals.send(parent.threads[0], child.exit_signal, signals.disguised(_end_of(child, child.exit_signal)))
    return not (is_plain and parent.declines_zombies)


def _end_of(child: Process, number: int) -> SigInfo:
    status = child.status
    assert status is not None
    if os.WIFEXITED(status):
        code, value = os.CLD_EXITED, os.WEXITSTATUS(status)
    else:
        code, value = os.CLD_DUMPED if os.WCOREDUMP(status) else os.CLD_KILLED, os.WTERMSIG(status)
    return SigInfo(signo=number, errno=0, code=code, pid=child.id, uid=USER_ID, status=value, utime=0, stime=0)


@handles("rt_sigaction")
def _sigaction(thread: Thread, number: Int, action: int) -> HandlerResult:
    """The filter stops this call only for SIGCHLD. `/proc` does not show the flags of an action."""
    if number == signal.SIGCHLD and action:
        thread.process.declines_zombies = bool(SigAction.read(thread, action).flags & SA_NOCLDWAIT)
    return RUN_FREE


def _ended_child(thread: Thread, kind: int, number: int, options: int) -> Process | None:
    """Return the oldest zombie among the children that the arguments of `waitid` select, and remove it unless they say not to.

    Raises:
        OSError: ECHILD if they select no child.
    """
    processes, own = thread.machine.processes, thread.process
    children = [
        child
        for child in (*processes.alive, *(processes.zombies if options & os.WEXITED else ()))
        if child.parent is own
        and (kind == os.P_ALL or (child.id == number if kind == os.P_PID else child.group == (number or own.group)))
        and (options & WALL or (child.exit_signal != signal.SIGCHLD) == bool(options & WCLONE))
    ]
    if not children:
        raise failure(errno.ECHILD)
    zombie = min([child for child in children if child.status is not None], key=lambda child: child.id, default=None)
    if zombie is not None and not options & os.WNOWAIT:
        processes.zombies.remove(zombie)
    return zombie


def _wait_for_end(thread: Thread) -> Blocking:
    """Make the call again after the next end of a process."""
    processes = thread.machine.processes
    ends = processes.ends
    thread.interrupt(ERESTARTSYS)
    return thread.wait_to_restart((), None, lambda: processes.ends != ends)


@handles("wait4")
def _wait4(thread: Thread, pid: Int, status: int, options: Int, usage: int) -> HandlerResult:
    if as_uint(options) & ~_WAIT4_OPTIONS:
        raise failure(errno.EINVAL)
    kind = os.P_ALL if pid == _ANY_CHILD else os.P_PID if pid > _OWN_GROUP else os.P_PGID
    child = _ended_child(thread, kind, abs(pid), options | os.WEXITED)
    if child is None:
        return 0 if options & os.WNOHANG else _wait_for_end(thread)
    assert child.status is not None
    INT.store(thread, status, child.status)
    Rusage().store(thread, usage)
    return child.id


@handles("waitid")
def _waitid(thread: Thread, kind: Int, pid: Int, info: int, options: Int, usage: int) -> HandlerResult:
    is_id_valid = kind == os.P_ALL or (kind == os.P_PID and pid > 0) or (kind == os.P_PGID and pid >= 0)
    if (
        as_uint(options) & ~_WAITID_OPTIONS
        or not options & (os.WEXITED | os.WSTOPPED | os.WCONTINUED)
        or not is_id_valid
    ):
        raise failure(errno.EINVAL)
    child = _ended_child(thread, kind, pid, options)
    if child is None and not options & os.WNOHANG:
        return _wait_for_end(thread)
    (SigInfo.unpack(b"") if child is None else _end_of(child, signal.SIGCHLD)).store(thread, info)
    Rusage().store(thread, usage)
    return 0


@handles("getppid")
def _getppid(thread: Thread) -> HandlerResult:
    parent = thread.process.parent
    return INIT_ID if parent is None else parent.id


@handles("getpgrp")
def _getpgrp(thread: Thread) -> HandlerResult:
    return thread.process.group


@handles("getpgid", "getsid")
def _group_of(thread: Thread, pid: Int) -> HandlerResult:
    process = thread.machine.processes.process(pid) if pid else thread.process
    return process.session if thread.call_name == "getsid" else process.group


@handles("setsid")
def _setsid(thread: Thread) -> HandlerResult:
    process = thread.process
    if thread.machine.processes.members(process.id):
        raise failure(errno.EPERM)
    process.session = process.group = process.id
    return process.id


@handles("setpgid")
def _setpgid(thread: Thread, pid: Int, group: Int) -> HandlerResult:
    processes, own = thread.machine.processes, thread.process
    if group < 0:
        raise failure(errno.EINVAL)
    process = processes.process(pid) if pid else own
    if process is not own and process.parent is not own:
        raise failure(errno.ESRCH)
    if process.session != own.session:
        raise failure(errno.EPERM)
    if process is not own and process.has_executed:
        raise failure(errno.EACCES)
    group = group or process.id
    is_joinable = group == process.id or any(member.session == own.session for member in processes.members(group))
    if process.session == process.id or not is_joinable:
        raise failure(errno.EPERM)
    process.group = group
    return 0
