"""Handle the system calls that ask about the user, resource limits and hardware.

The answers are fixed, so that a run does not depend on the host. Every simulated machine has one
unprivileged user, one CPU and the same amount of memory. See `handler.py` for how handlers work.
"""

import errno
import resource
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import INT, UINT, ULONG, Int
from simharness.processes.tracer.abi.capability import (
    LINUX_CAPABILITY_U32S_3,
    LINUX_CAPABILITY_VERSION_3,
    CapabilityData,
)
from simharness.processes.tracer.abi.native import ARCHITECTURE
from simharness.processes.tracer.abi.prctl import (
    PR_CAP_AMBIENT,
    PR_CAPBSET_READ,
    PR_GET_DUMPABLE,
    PR_GET_KEEPCAPS,
    PR_GET_NAME,
    PR_GET_NO_NEW_PRIVS,
    PR_GET_PDEATHSIG,
    PR_GET_THP_DISABLE,
    PR_GET_TIMERSLACK,
    PR_SET_CHILD_SUBREAPER,
    PR_SET_DUMPABLE,
    PR_SET_KEEPCAPS,
    PR_SET_NAME,
    PR_SET_NO_NEW_PRIVS,
    PR_SET_PDEATHSIG,
    PR_SET_PTRACER,
    PR_SET_THP_DISABLE,
    PR_SET_TIMERSLACK,
    PR_SET_VMA,
)
from simharness.processes.tracer.abi.resource import RLIM_INFINITY, Rlimit
from simharness.processes.tracer.abi.sysinfo import SysInfo
from simharness.processes.tracer.abi.utsname import NEW_UTS_LEN, UtsName
from simharness.processes.tracer.call_results import RUN, NotSimulatedCallError
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.system_files import KERNEL_RELEASE, MEMORY_BYTES, OPEN_FILES, STACK_BYTES
from simharness.processes.tracer.threads import USER_ID, HandlerResult, Thread

_DEFAULT_LIMITS: Final = {
    resource.RLIMIT_NOFILE: (OPEN_FILES, OPEN_FILES),
    resource.RLIMIT_STACK: (STACK_BYTES, RLIM_INFINITY),
    resource.RLIMIT_CORE: (0, RLIM_INFINITY),
}
"""The soft and hard limits. All other resources are unlimited."""
_KERNEL_OPTIONS: Final = frozenset(
    {
        *(PR_SET_NAME, PR_GET_NAME, PR_SET_VMA),
        *(PR_GET_KEEPCAPS, PR_SET_KEEPCAPS, PR_CAPBSET_READ, PR_CAP_AMBIENT, PR_SET_NO_NEW_PRIVS, PR_GET_NO_NEW_PRIVS),
        *(PR_SET_TIMERSLACK, PR_GET_TIMERSLACK, PR_SET_THP_DISABLE, PR_GET_THP_DISABLE),
    }
)
"""The `prctl` options that can run unchanged: they affect only the caller, and nothing simulated."""
_UNCHANGED: Final = -1
"""Passed as a uid or gid to leave that id as it is."""
_NICENESS_ZERO: Final = 20
"""The kernel returns 20 minus the niceness, because a negative result would be an error."""


@handles("getuid", "geteuid", "getgid", "getegid", "setfsuid", "setfsgid")
def _get_user_id(_machine: Machine, _thread: Thread) -> HandlerResult:
    return USER_ID


@handles("getresuid", "getresgid")
def _get_all_user_ids(_machine: Machine, thread: Thread, real: int, effective: int, saved: int) -> HandlerResult:
    for address in (real, effective, saved):
        UINT.store(thread, address, USER_ID)
    return 0


def keep_user(*ids: int) -> int:
    """Return 0 if setting these uids or gids would change nothing. Otherwise raise EPERM."""
    if any(number not in {_UNCHANGED, USER_ID} for number in ids):
        raise failure(errno.EPERM)
    return 0


@handles("setuid", "setgid", "setreuid", "setregid", "setresuid", "setresgid")
def _set_user(_machine: Machine, thread: Thread, first: Int, second: Int, third: Int) -> HandlerResult:
    if thread.call_name in {"setresuid", "setresgid"}:
        return keep_user(first, second, third)
    if thread.call_name in {"setreuid", "setregid"}:
        return keep_user(first, second)
    return keep_user(first)


@handles("getgroups")
def _getgroups(_machine: Machine, thread: Thread, size: Int, address: int) -> HandlerResult:
    if size:  # a size of 0 asks only for the number of groups
        UINT.store(thread, address, USER_ID)
    return 1


@handles("capget")
def _capget(_machine: Machine, thread: Thread, header: int, data: int) -> HandlerResult:
    """Report that the process has no capabilities."""
    UINT.store(thread, header, LINUX_CAPABILITY_VERSION_3)
    if data:
        thread.write(data, bytes(CapabilityData()) * LINUX_CAPABILITY_U32S_3)
    return 0


@handles("uname")
def _uname(machine: Machine, thread: Thread, address: int) -> HandlerResult:
    UtsName(
        sysname=b"Linux",
        nodename=machine.start.peer.encode()[:NEW_UTS_LEN],
        release=KERNEL_RELEASE.encode(),
        version=b"#1",
        machine=ARCHITECTURE.encode(),
        domainname=b"(none)",
    ).write(thread, address)
    return 0


@handles("sysinfo")
def _sysinfo(_machine: Machine, thread: Thread, address: int) -> HandlerResult:
    uptime = thread.scheduler.now_ns // 1_000_000_000
    SysInfo(uptime=uptime, totalram=MEMORY_BYTES, freeram=MEMORY_BYTES // 2, procs=1, mem_unit=1).write(thread, address)
    return 0


@handles("prlimit64")
def _prlimit(machine: Machine, thread: Thread, pid: Int, kind: Int, new_at: int, old_at: int) -> HandlerResult:
    """Get or set a resource limit. Limits are remembered, but not enforced."""
    target = machine.processes.thread(pid) if pid else thread
    limits = target.process.limits
    default = _DEFAULT_LIMITS.get(kind, (RLIM_INFINITY, RLIM_INFINITY))
    soft, hard = limits.get(kind, default)
    if new_at:
        wanted = Rlimit.read(thread, new_at)
        if wanted.cur > wanted.max:
            raise failure(errno.EINVAL)
        if wanted.max > hard:
            raise failure(errno.EPERM)
        limits[kind] = wanted.cur, wanted.max
    Rlimit(cur=soft, max=hard).store(thread, old_at)
    return 0


@handles("getrlimit", "setrlimit")
def _rlimit(machine: Machine, thread: Thread, kind: Int, address: int) -> HandlerResult:
    if thread.call_name == "setrlimit":
        return _prlimit(machine, thread, 0, kind, new_at=address, old_at=0)
    return _prlimit(machine, thread, 0, kind, new_at=0, old_at=address)


@handles("sched_getaffinity")
def _sched_getaffinity(_machine: Machine, thread: Thread, _pid: Int, _size: Int, address: int) -> HandlerResult:
    """Report one CPU. With more, runtimes would spin while waiting for a thread that cannot run."""
    ULONG.store(thread, address, 1)  # a mask with the bit of processor 0
    return ULONG.size


@handles("getcpu")
def _getcpu(_machine: Machine, thread: Thread, processor: int, node: int) -> HandlerResult:
    UINT.store(thread, processor, 0)
    UINT.store(thread, node, 0)
    return 0


@handles("sched_getparam")
def _sched_getparam(_machine: Machine, thread: Thread, _pid: Int, address: int) -> HandlerResult:
    INT.store(thread, address, 0)
    return 0


@handles(
    *("sched_setaffinity", "sched_setparam", "sched_setscheduler", "sched_getscheduler", "setpriority"),
    *("sched_get_priority_min", "sched_get_priority_max"),
)
def _ignore_priority(_machine: Machine, _thread: Thread) -> HandlerResult:
    """Succeed without effect. Priorities guarantee no thread order, and there is only one CPU."""
    return 0


@handles("getpriority")
def _getpriority(_machine: Machine, _thread: Thread) -> HandlerResult:
    return _NICENESS_ZERO


@handles("personality")
def _personality(_machine: Machine, _thread: Thread) -> HandlerResult:
    # Ignore the call, because it could turn address space randomisation back on.
    return 0


@handles("prctl")
def _prctl(_machine: Machine, thread: Thread, option: Int, argument: int) -> HandlerResult:
    # The tracer sends this signal itself, because the kernel would send it in real time.
    if option == PR_SET_PDEATHSIG:
        thread.process.parent_death_signal = argument
    elif option == PR_GET_PDEATHSIG:
        INT.store(thread, argument, thread.process.parent_death_signal)
    elif option == PR_GET_DUMPABLE:
        return 1
    elif option in _KERNEL_OPTIONS:
        return RUN
    elif option == PR_SET_CHILD_SUBREAPER:
        raise NotSimulatedCallError("prctl with PR_SET_CHILD_SUBREAPER", errno.EINVAL)
    elif option in {PR_SET_DUMPABLE, PR_SET_PTRACER}:
        pass  # ignored, because the tracer must keep its access to the process
    else:
        raise failure(errno.EINVAL)
    return 0
