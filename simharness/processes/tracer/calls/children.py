"""Emulate parent-child relations: waiting for children, SIGCHLD, process groups and sessions.

The tracer is the real parent of every traced process, and keeps the family tree that programs see
in its `Process` objects. Snapshots need this: each process is copied separately, and Linux cannot
make one copy the child of another. All process ids here are virtual.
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
from simharness.processes.tracer.call_results import RUN_FREE
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.processes import exit_info
from simharness.processes.tracer.threads import INIT_ID, Blocking, HandlerResult, Process, Thread

_ANY_CHILD: Final = -1
_WAIT4_OPTIONS: Final = os.WNOHANG | os.WUNTRACED | os.WCONTINUED | WNOTHREAD | WALL | WCLONE
_WAITID_OPTIONS: Final = _WAIT4_OPTIONS | os.WEXITED | os.WNOWAIT


@handles("rt_sigaction")
def _sigaction(_machine: Machine, thread: Thread, number: Int, action: int) -> HandlerResult:
    """Track SA_NOCLDWAIT, which `/proc` does not show. Only calls for SIGCHLD reach the tracer."""
    if number == signal.SIGCHLD and action:
        thread.process.declines_zombies = bool(SigAction.read(thread, action).flags & SA_NOCLDWAIT)
    return RUN_FREE


def _is_selected(child: Process, parent: Process, id_type: int, wanted_id: int, options: int) -> bool:
    """Return whether the arguments of `waitid` match a child."""
    is_clone_child = child.exit_signal != signal.SIGCHLD
    if not options & WALL and is_clone_child != bool(options & WCLONE):
        return False
    if id_type == os.P_ALL:
        return True
    if id_type == os.P_PID:
        return child.id == wanted_id
    wanted_group = parent.group if wanted_id == 0 else wanted_id
    return child.group == wanted_group


def _collect_zombie(machine: Machine, thread: Thread, id_type: int, wanted_id: int, options: int) -> Process | None:
    """Return the oldest matching zombie, if any, and reap it unless WNOWAIT is set.

    Raises:
        OSError: ECHILD if there is no matching child to wait for.
    """
    processes = machine.processes
    caller = thread.process
    candidates = list(processes.alive)
    if options & os.WEXITED:
        candidates += processes.zombies
    children = [
        child
        for child in candidates
        if child.parent is caller and _is_selected(child, caller, id_type, wanted_id, options)
    ]
    if not children:
        raise failure(errno.ECHILD)
    zombies = [child for child in children if child.status is not None]
    zombie = min(zombies, key=lambda child: child.id, default=None)
    if zombie is not None and not options & os.WNOWAIT:
        processes.zombies.remove(zombie)
    return zombie


def _retry_after_next_exit(machine: Machine, thread: Thread) -> Blocking:
    """Block until any process on the machine exits, then restart the call."""
    processes = machine.processes
    exits_so_far = processes.ends
    thread.interrupt(ERESTARTSYS)
    return thread.wait_to_restart((), None, lambda: processes.ends != exits_so_far)


@handles("wait4")
def _wait4(machine: Machine, thread: Thread, pid: Int, status_at: int, options: Int, usage_at: int) -> HandlerResult:
    if as_uint(options) & ~_WAIT4_OPTIONS:
        raise failure(errno.EINVAL)
    if pid == _ANY_CHILD:
        id_type = os.P_ALL
    elif pid > 0:
        id_type = os.P_PID
    else:
        id_type = os.P_PGID
    child = _collect_zombie(machine, thread, id_type, abs(pid), options | os.WEXITED)
    if child is None:
        return 0 if options & os.WNOHANG else _retry_after_next_exit(machine, thread)
    assert child.status is not None
    INT.store(thread, status_at, child.status)
    Rusage().store(thread, usage_at)
    return child.id


@handles("waitid")
def _waitid(
    machine: Machine, thread: Thread, id_type: Int, pid: Int, info_at: int, options: Int, usage_at: int
) -> HandlerResult:
    is_id_valid = id_type == os.P_ALL or (id_type == os.P_PID and pid > 0) or (id_type == os.P_PGID and pid >= 0)
    has_unknown_options = as_uint(options) & ~_WAITID_OPTIONS
    wanted_changes = options & (os.WEXITED | os.WSTOPPED | os.WCONTINUED)
    if has_unknown_options or not wanted_changes or not is_id_valid:
        raise failure(errno.EINVAL)
    child = _collect_zombie(machine, thread, id_type, pid, options)
    if child is None and not options & os.WNOHANG:
        return _retry_after_next_exit(machine, thread)
    # A zeroed struct tells the caller that no child has exited yet.
    info = SigInfo.unpack(b"") if child is None else exit_info(child, signal.SIGCHLD)
    info.store(thread, info_at)
    Rusage().store(thread, usage_at)
    return 0


@handles("getppid")
def _getppid(_machine: Machine, thread: Thread) -> HandlerResult:
    parent = thread.process.parent
    return INIT_ID if parent is None else parent.id


@handles("getpgrp")
def _getpgrp(_machine: Machine, thread: Thread) -> HandlerResult:
    return thread.process.group


@handles("getpgid", "getsid")
def _get_group_or_session(machine: Machine, thread: Thread, pid: Int) -> HandlerResult:
    process = machine.processes.process(pid) if pid else thread.process
    return process.session if thread.call_name == "getsid" else process.group


@handles("setsid")
def _setsid(machine: Machine, thread: Thread) -> HandlerResult:
    process = thread.process
    if machine.processes.members(process.id):
        raise failure(errno.EPERM)
    process.session = process.group = process.id
    return process.id


@handles("setpgid")
def _setpgid(machine: Machine, thread: Thread, pid: Int, group: Int) -> HandlerResult:
    """Move the caller or one of its children to a group, with the checks of `setpgid(2)`."""
    processes = machine.processes
    caller = thread.process
    if group < 0:
        raise failure(errno.EINVAL)
    process = processes.process(pid) if pid else caller
    if process is not caller and process.parent is not caller:
        raise failure(errno.ESRCH)
    if process.session != caller.session:
        raise failure(errno.EPERM)
    if process is not caller and process.has_executed:
        raise failure(errno.EACCES)
    if group == 0:
        group = process.id
    is_joinable = group == process.id or any(member.session == caller.session for member in processes.members(group))
    if process.session == process.id or not is_joinable:
        raise failure(errno.EPERM)
    process.group = group
    return 0
