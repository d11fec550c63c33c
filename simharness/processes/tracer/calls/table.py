"""The table of system calls: what runs each call, and how well it is supported.

A call without a row is not simulated. It fails with ENOSYS, and the run fails too, because the
program under test might hide the error.

`launcher.py` builds the seccomp filter from this table. After a change, regenerate
docs/reference/system_calls.md with `python -m tests.generated_pages`.
"""

import enum
import errno
from typing import Final, NamedTuple


class Runner(enum.Enum):
    """What runs a call."""

    KERNEL = enum.auto()
    """The kernel, unseen by the tracer. The call must not block, read a clock, or reach outside its machine."""
    HANDLER = enum.auto()
    """A function with `@handles`."""
    FILTER = enum.auto()
    """The seccomp filter, which returns a constant result without involving the tracer."""


class Support(enum.Enum):
    """How a call compares with Linux."""

    SUPPORTED = enum.auto()
    PARTLY = enum.auto()
    REFUSED = enum.auto()
    """The call always fails, with an error that programs must expect on Linux too. The run continues."""


class CallRule(NamedTuple):
    """One row of the table."""

    runner: Runner
    note: str = ""
    """How the call differs from Linux, or why it is refused. Published in the docs as Markdown."""
    error: int = 0
    """The errno of a call that the filter answers, or 0 for success."""

    @property
    def support(self) -> Support:
        """How the call compares with Linux."""
        if self.error:
            return Support.REFUSED
        if self.note:
            return Support.PARTLY
        return Support.SUPPORTED


def _partly(note: str) -> CallRule:
    return CallRule(Runner.HANDLER, note)


def _ignored(note: str) -> CallRule:
    return CallRule(Runner.FILTER, note)


def _refused(error: int, note: str) -> CallRule:
    return CallRule(Runner.FILTER, note, error)


_KERNEL: Final = CallRule(Runner.KERNEL)
_HANDLER: Final = CallRule(Runner.HANDLER)

_OLD_KERNEL: Final = _refused(errno.ENOSYS, "As on an older kernel. C libraries and runtimes do without these calls.")
_NOT_ROOT: Final = _refused(errno.EPERM, "The user of a machine is not root, and may not trace processes.")
_NO_ATTRIBUTES: Final = _refused(errno.EOPNOTSUPP, "As on a file system without extended attributes.")
_NO_SPLICE: Final = _refused(errno.EINVAL, "As for files that cannot be spliced. Callers then read and write.")

_NO_SWAP: Final = _ignored("Has no effect. Nothing is swapped out.")
_NO_IO_PRIORITY: Final = _ignored("Has no effect. The disk has no priorities.")
_NO_PRIORITY: Final = _partly("Has no effect. All threads have the same priority, and there is one processor.")
_LIMITS: Final = _partly("Limits are remembered, but not enforced.")
_NO_USAGE: Final = _partly("CPU times and other resource usage are reported as zero.")
_ONE_MESSAGE: Final = _partly("Transfers one message. On a Unix socket it fails with `ENOSYS`.")
_NO_URGENT_DATA: Final = _partly("`MSG_OOB` and `MSG_FASTOPEN` fail the run, except on a Unix socket.")
_SOME_OPTIONS: Final = _partly("An option that is not simulated fails with `ENOPROTOOPT`.")
_ONE_TIME: Final = _partly("A file has only a modification time.")
_ONE_USER: Final = _partly("There is one user and one group. A change to another fails with `EPERM`.")
_NO_STOP: Final = _partly("A signal that would stop a process, or that goes to all processes, fails the run.")
_NO_WALL_STEPS: Final = _partly("A wait until a wall-clock time ignores later steps of that clock.")

CALLS: Final = {
    "accept": _HANDLER,
    "accept4": _HANDLER,
    "access": _HANDLER,
    "acct": _NOT_ROOT,
    "add_key": _OLD_KERNEL,
    "adjtimex": _NOT_ROOT,
    "alarm": _HANDLER,
    "arch_prctl": _KERNEL,
    "bind": _HANDLER,
    "bpf": _OLD_KERNEL,
    "brk": _KERNEL,
    "cachestat": _OLD_KERNEL,
    "capget": _HANDLER,
    "capset": _ignored("Has no effect. The user has no capabilities to drop."),
    "chdir": _HANDLER,
    "chmod": _HANDLER,
    "chown": _ONE_USER,
    "chroot": _NOT_ROOT,
    "clock_adjtime": _NOT_ROOT,
    "clock_getres": _HANDLER,
    "clock_gettime": _partly("Each CPU-time clock counts all threads of the caller."),
    "clock_nanosleep": _NO_WALL_STEPS,
    "clock_settime": _NOT_ROOT,
    "clone": _partly("A new namespace fails with `EPERM`. `CLONE_PIDFD` and `CLONE_UNTRACED` fail the run."),
    "clone3": _OLD_KERNEL,
    "close": CallRule(Runner.KERNEL, "Does not wait for `SO_LINGER`."),
    "close_range": _KERNEL,
    "connect": _HANDLER,
    "copy_file_range": _OLD_KERNEL,
    "creat": _HANDLER,
    "dup": _KERNEL,
    "dup2": _KERNEL,
    "dup3": _KERNEL,
    "epoll_create": _KERNEL,
    "epoll_create1": _KERNEL,
    "epoll_ctl": _KERNEL,
    "epoll_pwait": _HANDLER,
    "epoll_pwait2": _OLD_KERNEL,
    "epoll_wait": _HANDLER,
    "eventfd": _KERNEL,
    "eventfd2": _KERNEL,
    "execve": _HANDLER,
    "execveat": _HANDLER,
    "exit": _HANDLER,
    "exit_group": _HANDLER,
    "faccessat": _HANDLER,
    "faccessat2": _HANDLER,
    "fadvise64": _KERNEL,
    "fallocate": _HANDLER,
    "fchdir": _KERNEL,
    "fchmod": _HANDLER,
    "fchmodat": _HANDLER,
    "fchmodat2": _OLD_KERNEL,
    "fchown": _ONE_USER,
    "fchownat": _ONE_USER,
    "fcntl": _partly("A wait for a lock never fails with `EDEADLK`. Leases and other rare commands fail the run."),
    "fdatasync": _HANDLER,
    "fgetxattr": _NO_ATTRIBUTES,
    "flistxattr": _NO_ATTRIBUTES,
    "flock": _HANDLER,
    "fork": _HANDLER,
    "fremovexattr": _NO_ATTRIBUTES,
    "fsetxattr": _NO_ATTRIBUTES,
    "fstat": _HANDLER,
    "fstatfs": _HANDLER,
    "fsync": _HANDLER,
    "ftruncate": _HANDLER,
    "futex": _partly("Priority inheritance fails the run. A requeue wakes all waiters."),
    "futex_waitv": _OLD_KERNEL,
    "futimesat": _ONE_TIME,
    "get_mempolicy": _OLD_KERNEL,
    "getcpu": _HANDLER,
    "getcwd": _HANDLER,
    "getdents64": _HANDLER,
    "getegid": _HANDLER,
    "geteuid": _HANDLER,
    "getgid": _HANDLER,
    "getgroups": _HANDLER,
    "getitimer": _HANDLER,
    "getpeername": _HANDLER,
    "getpgid": _HANDLER,
    "getpgrp": _HANDLER,
    "getpid": _HANDLER,
    "getppid": _HANDLER,
    "getpriority": _HANDLER,
    "getrandom": _HANDLER,
    "getresgid": _HANDLER,
    "getresuid": _HANDLER,
    "getrlimit": _HANDLER,
    "getrusage": _NO_USAGE,
    "getsid": _HANDLER,
    "getsockname": _HANDLER,
    "getsockopt": _SOME_OPTIONS,
    "gettid": _HANDLER,
    "gettimeofday": _HANDLER,
    "getuid": _HANDLER,
    "getxattr": _NO_ATTRIBUTES,
    "getxattrat": _OLD_KERNEL,
    "inotify_add_watch": _HANDLER,
    "inotify_init": _KERNEL,
    "inotify_init1": _KERNEL,
    "inotify_rm_watch": _KERNEL,
    "io_setup": _OLD_KERNEL,
    "io_uring_setup": _OLD_KERNEL,
    "ioctl": _partly("Device and file system requests fail with `ENOTTY`. Interfaces are read-only."),
    "ioperm": _NOT_ROOT,
    "iopl": _NOT_ROOT,
    "ioprio_get": _NO_IO_PRIORITY,
    "ioprio_set": _NO_IO_PRIORITY,
    "kcmp": _OLD_KERNEL,
    "keyctl": _OLD_KERNEL,
    "kill": _NO_STOP,
    "landlock_create_ruleset": _OLD_KERNEL,
    "lchown": _ONE_USER,
    "lgetxattr": _NO_ATTRIBUTES,
    "link": _HANDLER,
    "linkat": _HANDLER,
    "listen": _HANDLER,
    "listmount": _OLD_KERNEL,
    "listxattr": _NO_ATTRIBUTES,
    "listxattrat": _OLD_KERNEL,
    "llistxattr": _NO_ATTRIBUTES,
    "lremovexattr": _NO_ATTRIBUTES,
    "lseek": _KERNEL,
    "lsetxattr": _NO_ATTRIBUTES,
    "lstat": _HANDLER,
    "madvise": _KERNEL,
    "map_shadow_stack": _OLD_KERNEL,
    "mbind": _OLD_KERNEL,
    "membarrier": _KERNEL,
    "memfd_create": _KERNEL,
    "migrate_pages": _OLD_KERNEL,
    "mincore": _KERNEL,
    "mkdir": _HANDLER,
    "mkdirat": _HANDLER,
    "mknod": _HANDLER,
    "mknodat": _HANDLER,
    "mlock": _NO_SWAP,
    "mlock2": _NO_SWAP,
    "mlockall": _NO_SWAP,
    "mmap": _HANDLER,
    "mount": _NOT_ROOT,
    "move_pages": _OLD_KERNEL,
    "mprotect": _HANDLER,
    "mremap": _KERNEL,
    "mseal": _OLD_KERNEL,
    "msync": _HANDLER,
    "munlock": _NO_SWAP,
    "munlockall": _NO_SWAP,
    "munmap": _KERNEL,
    "name_to_handle_at": _OLD_KERNEL,
    "nanosleep": _HANDLER,
    "newfstatat": _HANDLER,
    "open": _HANDLER,
    "openat": _HANDLER,
    "openat2": _OLD_KERNEL,
    "pause": _HANDLER,
    "perf_event_open": _OLD_KERNEL,
    "personality": _partly("Has no effect, because it could enable address randomisation."),
    "pidfd_getfd": _OLD_KERNEL,
    "pidfd_open": _OLD_KERNEL,
    "pidfd_send_signal": _OLD_KERNEL,
    "pipe": _KERNEL,
    "pipe2": _KERNEL,
    "pivot_root": _NOT_ROOT,
    "pkey_alloc": _OLD_KERNEL,
    "poll": _HANDLER,
    "ppoll": _HANDLER,
    "prctl": _partly("`PR_SET_CHILD_SUBREAPER` fails the run. Rare options fail with `EINVAL`."),
    "pread64": _HANDLER,
    "preadv": _HANDLER,
    "preadv2": _OLD_KERNEL,
    "prlimit64": _LIMITS,
    "process_madvise": _OLD_KERNEL,
    "process_vm_readv": _NOT_ROOT,
    "process_vm_writev": _NOT_ROOT,
    "pselect6": _HANDLER,
    "ptrace": _NOT_ROOT,
    "pwrite64": _HANDLER,
    "pwritev": _HANDLER,
    "pwritev2": _OLD_KERNEL,
    "read": _HANDLER,
    "readahead": _KERNEL,
    "readlink": _HANDLER,
    "readlinkat": _HANDLER,
    "readv": _HANDLER,
    "reboot": _NOT_ROOT,
    "recvfrom": _NO_URGENT_DATA,
    "recvmmsg": _ONE_MESSAGE,
    "recvmsg": _NO_URGENT_DATA,
    "removexattr": _NO_ATTRIBUTES,
    "removexattrat": _OLD_KERNEL,
    "rename": _HANDLER,
    "renameat": _HANDLER,
    "renameat2": _HANDLER,
    "request_key": _OLD_KERNEL,
    "rmdir": _HANDLER,
    "rseq": _OLD_KERNEL,
    "rt_sigaction": _HANDLER,
    "rt_sigpending": _KERNEL,
    "rt_sigprocmask": _KERNEL,
    "rt_sigqueueinfo": _NO_STOP,
    "rt_sigreturn": _KERNEL,
    "rt_sigsuspend": _HANDLER,
    "rt_sigtimedwait": _HANDLER,
    "rt_tgsigqueueinfo": _NO_STOP,
    "sched_get_priority_max": _HANDLER,
    "sched_get_priority_min": _HANDLER,
    "sched_getaffinity": _HANDLER,
    "sched_getattr": _OLD_KERNEL,
    "sched_getparam": _HANDLER,
    "sched_getscheduler": _HANDLER,
    "sched_setaffinity": _NO_PRIORITY,
    "sched_setattr": _OLD_KERNEL,
    "sched_setparam": _NO_PRIORITY,
    "sched_setscheduler": _NO_PRIORITY,
    "sched_yield": _HANDLER,
    "seccomp": _OLD_KERNEL,
    "select": _HANDLER,
    "semctl": _partly("Counting waiters and listing sets fail the run."),
    "semget": _HANDLER,
    "semop": _HANDLER,
    "semtimedop": _HANDLER,
    "sendfile": _HANDLER,
    "sendmmsg": _ONE_MESSAGE,
    "sendmsg": _partly(
        "Like `sendto`. Control messages fail the run, except `SCM_RIGHTS`, "
        "and a datagram's source, traffic class, hop limit and segment size."
    ),
    "sendto": _NO_URGENT_DATA,
    "set_mempolicy": _OLD_KERNEL,
    "set_robust_list": CallRule(Runner.KERNEL, "Only a thread that waits notices that the owner of a mutex has died."),
    "set_tid_address": _HANDLER,
    "setdomainname": _NOT_ROOT,
    "setfsgid": _HANDLER,
    "setfsuid": _HANDLER,
    "setgid": _ONE_USER,
    "setgroups": _NOT_ROOT,
    "sethostname": _NOT_ROOT,
    "setitimer": _HANDLER,
    "setns": _NOT_ROOT,
    "setpgid": _HANDLER,
    "setpriority": _NO_PRIORITY,
    "setregid": _ONE_USER,
    "setresgid": _ONE_USER,
    "setresuid": _ONE_USER,
    "setreuid": _ONE_USER,
    "setrlimit": _LIMITS,
    "setsid": _HANDLER,
    "setsockopt": _SOME_OPTIONS,
    "settimeofday": _NOT_ROOT,
    "setuid": _ONE_USER,
    "setxattr": _NO_ATTRIBUTES,
    "setxattrat": _OLD_KERNEL,
    "shmat": _HANDLER,
    "shmctl": _partly("Commands other than `IPC_STAT` and `IPC_RMID` fail with `EPERM`."),
    "shmdt": _KERNEL,
    "shmget": _partly("Huge pages fail with `ENOMEM`."),
    "shutdown": _HANDLER,
    "sigaltstack": _KERNEL,
    "signalfd": _HANDLER,
    "signalfd4": _HANDLER,
    "socket": _partly("Only TCP, UDP, Unix sockets and `NETLINK_ROUTE`. Raw sockets fail with `EPERM`."),
    "socketpair": _KERNEL,
    "splice": _NO_SPLICE,
    "stat": _HANDLER,
    "statfs": _HANDLER,
    "statmount": _OLD_KERNEL,
    "statx": _OLD_KERNEL,
    "swapoff": _NOT_ROOT,
    "swapon": _NOT_ROOT,
    "symlink": _HANDLER,
    "symlinkat": _HANDLER,
    "sync": _HANDLER,
    "sync_file_range": _ignored("Has no effect. On Linux too, it makes nothing durable."),
    "syncfs": _HANDLER,
    "sysinfo": _HANDLER,
    "syslog": _NOT_ROOT,
    "tee": _NO_SPLICE,
    "tgkill": _NO_STOP,
    "time": _HANDLER,
    "timer_create": _HANDLER,
    "timer_delete": _HANDLER,
    "timer_getoverrun": _HANDLER,
    "timer_gettime": _HANDLER,
    "timer_settime": _NO_WALL_STEPS,
    "timerfd_create": _HANDLER,
    "timerfd_gettime": _HANDLER,
    "timerfd_settime": _NO_WALL_STEPS,
    "times": _NO_USAGE,
    "tkill": _NO_STOP,
    "truncate": _HANDLER,
    "umask": _KERNEL,
    "umount2": _NOT_ROOT,
    "uname": _HANDLER,
    "unlink": _HANDLER,
    "unlinkat": _HANDLER,
    "unshare": _NOT_ROOT,
    "userfaultfd": _OLD_KERNEL,
    "utime": _ONE_TIME,
    "utimensat": _ONE_TIME,
    "utimes": _ONE_TIME,
    "vfork": _HANDLER,
    "vmsplice": _NO_SPLICE,
    "wait4": _NO_USAGE,
    "waitid": _NO_USAGE,
    "write": _HANDLER,
    "writev": _HANDLER,
}
