"""Decides for each system call who runs it: the kernel, a handler of the tracer, or no one."""

import errno
import inspect
import struct
from collections.abc import Callable
from operator import itemgetter
from typing import Annotated, Any, Final, NamedTuple, TypeAlias, TypeVar

from simharness.processes.traced.abi.x86_64 import ARGUMENTS, CALL_NUMBERS
from simharness.processes.traced.threads import Waiting

Int: TypeAlias = Annotated[int, "32 bits"]
"""An argument of the C type `int`. The other half of its register is undefined."""
Outcome: TypeAlias = int | Waiting[int | None] | None
"""A handler returns the result of the call, None to leave the call as it is, or a generator that waits first.

A handler may raise OSError, which fails the call.
"""
FREE: Final = -(1 << 21)
"""Like None, but the call takes no virtual time and ends no time slice.

It is for reading installed files. How many such calls a program makes depends on caches, such as Python's bytecode.
"""
_Function = TypeVar("_Function", bound=Callable[..., Outcome])

HARMLESS: Final = """
brk munmap mremap madvise mincore membarrier arch_prctl set_robust_list memfd_create
close close_range dup dup2 dup3 lseek pipe pipe2 socketpair eventfd eventfd2 umask fchdir fadvise64 readahead
epoll_create epoll_create1 epoll_ctl inotify_init inotify_init1 inotify_rm_watch shmdt
rt_sigaction rt_sigprocmask rt_sigreturn rt_sigpending sigaltstack
""".split()  # noqa: SIM905  # easier to read
"""These never block, read no clock and reach nothing outside their machine. They run without a stop."""
CONSTANT: Final = {
    # Each C library and runtime does without these, as on an older kernel.
    errno.ENOSYS: """
        rseq clone3 statx openat2 fchmodat2 copy_file_range epoll_pwait2 futex_waitv preadv2 pwritev2 cachestat mseal
        io_uring_setup io_setup pidfd_open pidfd_send_signal pidfd_getfd process_madvise name_to_handle_at statmount listmount
        get_mempolicy set_mempolicy mbind migrate_pages move_pages pkey_alloc map_shadow_stack userfaultfd kcmp
        sched_getattr sched_setattr perf_event_open bpf seccomp landlock_create_ruleset keyctl add_key request_key
        setxattrat getxattrat listxattrat removexattrat
    """.split(),  # noqa: SIM905  # as above
    errno.EOPNOTSUPP: [f"{kind}{verb}xattr" for kind in ("", "l", "f") for verb in ("get", "set", "list", "remove")],
    errno.EINVAL: ["splice", "tee", "vmsplice"],
    # The user of a machine is not root.
    errno.EPERM: """
        ptrace process_vm_readv process_vm_writev setgroups chroot pivot_root mount umount2 unshare setns reboot syslog
        settimeofday clock_settime adjtimex clock_adjtime sethostname setdomainname swapon swapoff acct iopl ioperm
    """.split(),  # noqa: SIM905  # as above
    # Nothing is swapped out, and `sync_file_range` promises nothing.
    0: [
        "mlock",
        "mlock2",
        "munlock",
        "mlockall",
        "munlockall",
        "sync_file_range",
        "ioprio_set",
        "ioprio_get",
        "capset",
    ],
}
"""Calls that always have one result, by its errno."""


class NotSimulatedCallError(OSError):
    """A call, or a use of it, that the tracer lacks. The call fails, and so does the run unless it tolerates `what`."""

    def __init__(self, what: str, code: int = errno.ENOSYS) -> None:
        super().__init__(code, what)
        self.what = what


class Handler(NamedTuple):
    """The function for one call."""

    name: str
    function: Callable[..., Outcome]
    unpack: Callable[[Any], tuple[int, ...]]
    pick: Callable[[tuple[int, ...]], tuple[int, ...]]
    arity: int
    """`pick(unpack(registers))[:arity]` are its arguments."""


HANDLERS: Final[dict[int, Handler]] = {}
_IN_MEMORY: Final = sorted(ARGUMENTS)


def handles(*names: str) -> Callable[[_Function], _Function]:
    """Register a function for these calls. It gets the thread, and as many arguments of the call as it has further parameters."""

    def register(function: _Function) -> _Function:
        _, *parameters = inspect.signature(function).parameters.values()
        short = [index for index, parameter in zip(ARGUMENTS, parameters, strict=False) if parameter.annotation == Int]
        layout = "".join(
            "i4x" if index in short else "q" if index in ARGUMENTS else "8x" for index in range(_IN_MEMORY[-1] + 1)
        )
        unpack, pick = struct.Struct(layout).unpack_from, itemgetter(*map(_IN_MEMORY.index, ARGUMENTS))
        for name in names:
            assert CALL_NUMBERS[name] not in HANDLERS, name
            HANDLERS[CALL_NUMBERS[name]] = Handler(name, function, unpack, pick, len(parameters))
        return function

    return register
