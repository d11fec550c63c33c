"""The user, the limits and the hardware of a machine. They are the same on every real one."""

import errno
import resource
import struct
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.traced.calls.handler import Int, NotSimulatedCallError, Outcome, handles
from simharness.processes.traced.instructions import USER_ID
from simharness.processes.traced.threads import Thread

MEMORY_BYTES: Final = 8 << 30
STACK_BYTES: Final = 8 << 20
OPEN_FILES: Final = 65_536
KERNEL_RELEASE: Final = "6.0.0"
_UNLIMITED: Final = 2**64 - 1
_LIMITS: Final = {
    resource.RLIMIT_NOFILE: (OPEN_FILES, OPEN_FILES),
    resource.RLIMIT_STACK: (STACK_BYTES, _UNLIMITED),
    resource.RLIMIT_CORE: (0, _UNLIMITED),
}
_SET_DEATH_SIGNAL, _GET_DEATH_SIGNAL, _GET_DUMPABLE, _SET_DUMPABLE, _SET_NAME, _GET_NAME = 1, 2, 3, 4, 15, 16
_SUBREAPER: Final = 36
_HARMLESS_OPTIONS: Final = (7, 8, 23, 29, 30, 38, 39, 41, 42, 47, 0x53564D41)
"""Options of `prctl` about capabilities, timer slack, privileges, huge pages and names of mappings."""
_SET_PTRACER: Final = 0x59616D61


@handles("getuid", "geteuid", "getgid", "getegid", "setfsuid", "setfsgid")
def _user(_thread: Thread) -> Outcome:
    return USER_ID


@handles("getresuid", "getresgid")
def _all_users(thread: Thread, real: int, effective: int, saved: int) -> Outcome:
    for address in (real, effective, saved):
        thread.pack("I", address, USER_ID)
    return 0


def keep_user(*ids: int) -> int:
    """Allow a change of owner or user that changes nothing."""
    if any(number not in {-1, USER_ID} for number in ids):
        raise failure(errno.EPERM)
    return 0


@handles("setuid", "setgid", "setreuid", "setregid", "setresuid", "setresgid")
def _set_user(thread: Thread, first: Int, second: Int, third: Int) -> Outcome:
    count = 3 if thread.call_name.startswith("setres") else 2 if thread.call_name.startswith("setre") else 1
    return keep_user(*(first, second, third)[:count])


@handles("getgroups")
def _getgroups(thread: Thread, size: Int, address: int) -> Outcome:
    thread.pack("I", size and address, USER_ID)
    return 1


@handles("capget")
def _capget(thread: Thread, header: int, data: int) -> Outcome:
    thread.pack("I", header, 0x20080522)
    thread.pack("6I", data, *[0] * 6)
    return 0


@handles("uname")
def _uname(thread: Thread, address: int) -> Outcome:
    names = ("Linux", thread.machine.start.peer, KERNEL_RELEASE, "#1", "x86_64", "(none)")
    thread.write(address, b"".join([name.encode()[:64].ljust(65, b"\0") for name in names]))
    return 0


@handles("sysinfo")
def _sysinfo(thread: Thread, address: int) -> Outcome:
    uptime = thread.machine.scheduler.now_ns // 1_000_000_000
    thread.write(address, struct.pack("q24xQQ32xH22xI4x", uptime, MEMORY_BYTES, MEMORY_BYTES // 2, 1, 1))
    return 0


@handles("prlimit64")
def _prlimit(thread: Thread, pid: Int, kind: Int, new: int, old: int) -> Outcome:
    """Limits are remembered and not enforced, as for programs."""
    limits = (thread.machine.processes.thread(pid) if pid else thread).process.limits
    before = limits.get(kind) or _LIMITS.get(kind, (_UNLIMITED, _UNLIMITED))
    if new:
        soft, hard = thread.unpack("QQ", new)
        if soft > hard or hard > before[1]:
            raise failure(errno.EINVAL if soft > hard else errno.EPERM)
        limits[kind] = soft, hard
    thread.pack("QQ", old, *before)
    return 0


@handles("getrlimit", "setrlimit")
def _rlimit(thread: Thread, kind: Int, address: int) -> Outcome:
    return _prlimit(thread, 0, kind, *((address, 0) if thread.call_name == "setrlimit" else (0, address)))


@handles("sched_getaffinity")
def _sched_getaffinity(thread: Thread, _pid: Int, _size: Int, address: int) -> Outcome:
    """There is one processor. With more, runtimes spin while they wait for a thread that cannot run."""
    thread.pack("Q", address, 1)
    return 8


@handles("getcpu")
def _getcpu(thread: Thread, processor: int, node: int) -> Outcome:
    thread.pack("I", processor, 0)
    thread.pack("I", node, 0)
    return 0


@handles("sched_getparam")
def _sched_getparam(thread: Thread, _pid: Int, address: int) -> Outcome:
    thread.pack("i", address, 0)
    return 0


@handles(
    *("sched_setaffinity", "sched_setparam", "sched_setscheduler", "sched_getscheduler", "setpriority"),
    *("sched_get_priority_min", "sched_get_priority_max"),
)
def _ignore_priority(_thread: Thread) -> Outcome:
    """A priority promises no order of threads, and the only processor is always allowed."""
    return 0


@handles("getpriority")
def _getpriority(_thread: Thread) -> Outcome:
    return 20  # the kernel's form of niceness 0


@handles("personality")
def _personality(_thread: Thread) -> Outcome:
    return 0  # a change could switch random addresses on


@handles("prctl")
def _prctl(thread: Thread, option: Int, argument: int) -> Outcome:
    if option == _SET_DEATH_SIGNAL:  # the kernel would send it in real time
        thread.process.parent_death_signal = argument
    elif option == _GET_DEATH_SIGNAL:
        thread.pack("i", argument, thread.process.parent_death_signal)
    elif option == _GET_DUMPABLE:
        return 1
    elif option in {_SET_NAME, _GET_NAME, *_HARMLESS_OPTIONS}:
        return None
    elif option == _SUBREAPER:
        raise NotSimulatedCallError("prctl with PR_SET_CHILD_SUBREAPER", errno.EINVAL)
    elif option not in {_SET_DUMPABLE, _SET_PTRACER}:  # the tracer must stay able to read the process
        raise failure(errno.EINVAL)
    return 0
