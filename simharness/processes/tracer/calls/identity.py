"""The user, the limits and the hardware of a machine. They are the same on every real one."""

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
from simharness.processes.tracer.calls.action import RUN
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.threads import Thread

USER_ID: Final = 1_000
"""The id of the user and the group of a machine."""
MEMORY_BYTES: Final = 8 << 30
STACK_BYTES: Final = 8 << 20
OPEN_FILES: Final = 65_536
KERNEL_RELEASE: Final = "6.0.0"
_LIMITS: Final = {
    resource.RLIMIT_NOFILE: (OPEN_FILES, OPEN_FILES),
    resource.RLIMIT_STACK: (STACK_BYTES, RLIM_INFINITY),
    resource.RLIMIT_CORE: (0, RLIM_INFINITY),
}
_KERNEL_OPTIONS: Final = frozenset(
    {
        *(PR_SET_NAME, PR_GET_NAME, PR_SET_VMA),
        *(PR_GET_KEEPCAPS, PR_SET_KEEPCAPS, PR_CAPBSET_READ, PR_CAP_AMBIENT, PR_SET_NO_NEW_PRIVS, PR_GET_NO_NEW_PRIVS),
        *(PR_SET_TIMERSLACK, PR_GET_TIMERSLACK, PR_SET_THP_DISABLE, PR_GET_THP_DISABLE),
    }
)
"""The options of `prctl` that the kernel may run. They concern only the caller, and nothing that the tracer simulates."""
_UNCHANGED: Final = -1
"""In place of a user or a group, this keeps the present one."""
_NICENESS_ZERO: Final = 20
"""The kernel returns 20 minus the niceness, because a negative result would be an error."""


@handles("getuid", "geteuid", "getgid", "getegid", "setfsuid", "setfsgid")
def _user(_thread: Thread) -> HandlerResult:
    return USER_ID


@handles("getresuid", "getresgid")
def _all_users(thread: Thread, real: int, effective: int, saved: int) -> HandlerResult:
    for address in (real, effective, saved):
        UINT.store(thread, address, USER_ID)
    return 0


def keep_user(*ids: int) -> int:
    """Allow a change of owner or user that changes nothing."""
    if any(number not in {_UNCHANGED, USER_ID} for number in ids):
        raise failure(errno.EPERM)
    return 0


@handles("setuid", "setgid", "setreuid", "setregid", "setresuid", "setresgid")
def _set_user(thread: Thread, first: Int, second: Int, third: Int) -> HandlerResult:
    count = 3 if thread.call_name.startswith("setres") else 2 if thread.call_name.startswith("setre") else 1
    return keep_user(*(first, second, third)[:count])


@handles("getgroups")
def _getgroups(thread: Thread, size: Int, address: int) -> HandlerResult:
    UINT.store(thread, size and address, USER_ID)
    return 1


@handles("capget")
def _capget(thread: Thread, header: int, data: int) -> HandlerResult:
    UINT.store(thread, header, LINUX_CAPABILITY_VERSION_3)
    if data:
        thread.write(data, bytes(CapabilityData()) * LINUX_CAPABILITY_U32S_3)
    return 0


@handles("uname")
def _uname(thread: Thread, address: int) -> HandlerResult:
    UtsName(
        sysname=b"Linux",
        nodename=thread.machine.start.peer.encode()[:NEW_UTS_LEN],
        release=KERNEL_RELEASE.encode(),
        version=b"#1",
        machine=ARCHITECTURE.encode(),
        domainname=b"(none)",
    ).write(thread, address)
    return 0


@handles("sysinfo")
def _sysinfo(thread: Thread, address: int) -> HandlerResult:
    uptime = thread.machine.scheduler.now_ns // 1_000_000_000
    SysInfo(uptime=uptime, totalram=MEMORY_BYTES, freeram=MEMORY_BYTES // 2, procs=1, mem_unit=1).write(thread, address)
    return 0


@handles("prlimit64")
def _prlimit(thread: Thread, pid: Int, kind: Int, new: int, old: int) -> HandlerResult:
    """Limits are remembered and not enforced, as for programs."""
    limits = (thread.machine.processes.thread(pid) if pid else thread).process.limits
    soft, hard = limits.get(kind) or _LIMITS.get(kind, (RLIM_INFINITY, RLIM_INFINITY))
    if new:
        wanted = Rlimit.read(thread, new)
        if wanted.cur > wanted.max or wanted.max > hard:
            raise failure(errno.EINVAL if wanted.cur > wanted.max else errno.EPERM)
        limits[kind] = wanted.cur, wanted.max
    Rlimit(cur=soft, max=hard).store(thread, old)
    return 0


@handles("getrlimit", "setrlimit")
def _rlimit(thread: Thread, kind: Int, address: int) -> HandlerResult:
    return _prlimit(thread, 0, kind, *((address, 0) if thread.call_name == "setrlimit" else (0, address)))


@handles("sched_getaffinity")
def _sched_getaffinity(thread: Thread, _pid: Int, _size: Int, address: int) -> HandlerResult:
    """There is one processor. With more, runtimes spin while they wait for a thread that cannot run."""
    ULONG.store(thread, address, 1)  # a mask with the bit of processor 0
    return ULONG.size


@handles("getcpu")
def _getcpu(thread: Thread, processor: int, node: int) -> HandlerResult:
    UINT.store(thread, processor, 0)
    UINT.store(thread, node, 0)
    return 0


@handles("sched_getparam")
def _sched_getparam(thread: Thread, _pid: Int, address: int) -> HandlerResult:
    INT.store(thread, address, 0)
    return 0


@handles(
    *("sched_setaffinity", "sched_setparam", "sched_setscheduler", "sched_getscheduler", "setpriority"),
    *("sched_get_priority_min", "sched_get_priority_max"),
)
def _ignore_priority(_thread: Thread) -> HandlerResult:
    """A priority promises no order of threads, and the only processor is always allowed."""
    return 0


@handles("getpriority")
def _getpriority(_thread: Thread) -> HandlerResult:
    return _NICENESS_ZERO


@handles("personality")
def _personality(_thread: Thread) -> HandlerResult:
    return 0  # a change could switch random addresses on


@handles("prctl")
def _prctl(thread: Thread, option: Int, argument: int) -> HandlerResult:
    if option == PR_SET_PDEATHSIG:  # the kernel would send it in real time
        thread.process.parent_death_signal = argument
    elif option == PR_GET_PDEATHSIG:
        INT.store(thread, argument, thread.process.parent_death_signal)
    elif option == PR_GET_DUMPABLE:
        return 1
    elif option in _KERNEL_OPTIONS:
        return RUN
    elif option == PR_SET_CHILD_SUBREAPER:
        raise NotSimulatedCallError("prctl with PR_SET_CHILD_SUBREAPER", errno.EINVAL)
    elif option not in {PR_SET_DUMPABLE, PR_SET_PTRACER}:  # the tracer must stay able to read the process
        raise failure(errno.EINVAL)
    return 0
