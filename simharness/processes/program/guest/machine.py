"""Hide the real machine's host name, process ids, users, CPUs, memory, disk size and limits.

A program must see the same values wherever it runs, or a failure would not replay elsewhere. The
fork server calls `install` to replace the functions that reveal them, and each program then calls
`set_up` with its peer's identity. `tests/processes/apps/probe.py` prints all the values.
"""

import errno
import gc
import grp
import os
import posix
import pwd
import resource
import sys
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NoReturn

from simharness.processes.shared.process_protocol import ProgramStart

PROCESSORS: Final = 2
MEMORY_BYTES: Final = 8 << 30
USER_ID: Final = 1_000
"""The id of the program's user and group. They own all files."""
_FIRST_PID: Final = 100
_PAGE_BYTES: Final = 4096
_DISK_BLOCKS: Final = (100 << 30) // _PAGE_BYTES
_DISK: Final = os.statvfs_result((_PAGE_BYTES, _PAGE_BYTES, _DISK_BLOCKS, *[_DISK_BLOCKS // 2] * 5, 0, 255))
"""A 100 GiB disk that is always half full."""
_MAX_OPEN_FILES: Final = 65_536
_ACCOUNT_NAMES: Final = {0: "root", USER_ID: "user"}
"""The users and groups, by id."""
# Positions in both `struct_passwd` and `struct_group`.
_NAME_FIELD: Final = 0
_ID_FIELD: Final = 2
_SYSCONF: Final = {
    **dict.fromkeys(("SC_NPROCESSORS_CONF", "SC_NPROCESSORS_ONLN"), PROCESSORS),
    "SC_PHYS_PAGES": MEMORY_BYTES // os.sysconf("SC_PAGE_SIZE"),  # the page size stays real, because `mmap` needs it
    "SC_AVPHYS_PAGES": MEMORY_BYTES // os.sysconf("SC_PAGE_SIZE") // 2,
    "SC_OPEN_MAX": _MAX_OPEN_FILES,
    "SC_CHILD_MAX": -1,
    "SC_SIGQUEUE_MAX": -1,
    "SC_ARG_MAX": 2 << 20,
}
_CONSTANT_RESULTS: Final = {
    **dict.fromkeys(("getuid", "geteuid", "getgid", "getegid"), USER_ID),
    **dict.fromkeys(("getresuid", "getresgid"), (USER_ID,) * 3),
    **dict.fromkeys(("cpu_count", "process_cpu_count"), PROCESSORS),
    **dict.fromkeys(("getppid", "getpgrp", "getpgid", "getsid"), 1),
    **dict.fromkeys(("nice", "getpriority", "sched_getscheduler"), 0),
    **dict.fromkeys(("setpriority", "sched_setaffinity", "device_encoding")),
    "getlogin": _ACCOUNT_NAMES[USER_ID],
    "getloadavg": (0.0, 0.0, 0.0),
    "isatty": False,
}
"""The functions of `os` that always return the same value."""
_NEED_TERMINAL: Final = ("get_terminal_size", "ttyname", "tcgetpgrp")
_CHANGE_USER: Final = ("setuid", "seteuid", "setreuid", "setresuid", "setgid", "setegid", "setregid", "setresgid")
_CHANGE_OWNER: Final = ("chown", "fchown", "lchown")


class MachineInfo:
    """Replacements for the functions of `os` that describe the machine."""

    def __init__(self) -> None:
        self.name = "simulated"
        self.pid = _FIRST_PID
        self._limits = {resource.RLIMIT_NOFILE: (_MAX_OPEN_FILES, _MAX_OPEN_FILES)}

    def getpid(self) -> int:
        """Return the program's process id."""
        return self.pid

    def uname(self) -> os.uname_result:
        """Return the names of system and machine."""
        return os.uname_result(("Linux", self.name, "6.0.0", "#1", "x86_64"))

    def getrlimit(self, limit: int, /) -> tuple[int, int]:
        """Return the soft and the hard value of a resource limit."""
        return self._limits.get(limit, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))

    def setrlimit(self, limit: int, values: tuple[int, int], /) -> None:
        """Remember a resource limit. It is not enforced."""
        self._limits[limit] = values[0], values[1]

    def prlimit(self, _pid: int, limit: int, values: tuple[int, int] | None = None, /) -> tuple[int, int]:
        """Return a resource limit, and set it if values are given."""
        before = self.getrlimit(limit)
        self.setrlimit(limit, values or before)
        return before


def _constant(value: object, *_: object, **__: object) -> object:
    return value


def _no_terminal(*_: object) -> NoReturn:
    raise OSError(errno.ENOTTY, os.strerror(errno.ENOTTY))


def _refuse_other_ids(*ids: int) -> None:
    """Refuse to switch to another user or group, as for an unprivileged process. -1 means no change."""
    if any(number not in {-1, USER_ID} for number in ids):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))


def _refuse_other_owner(path: Any, uid: int, gid: int, **named: Any) -> None:
    """Replace `chown`: fail if the file is missing or its owner would change, and otherwise do nothing."""
    os.stat(path, **named)  # noqa: PTH116  # it may be a descriptor
    _refuse_other_ids(uid, gid)


def _disk_status(path: Any) -> os.statvfs_result:
    """Replace `statvfs`, which still fails if the file is missing."""
    os.stat(path)  # noqa: PTH116  # it may be a descriptor
    return _DISK


def _read_setting(real: Callable[[Any], Any], numbers: Mapping[str, int], values: Mapping[str, Any], name: Any) -> Any:
    """Replace `sysconf` or `confstr`: look up a setting by name or number, and fall back on `real`."""
    for key, value in values.items():
        if name in {key, numbers.get(key)}:
            return value
    return real(name)


def _users() -> list[pwd.struct_passwd]:
    home = os.environ.get("HOME", "/")
    return [pwd.struct_passwd((name, "x", uid, uid, "", home, "/bin/sh")) for uid, name in _ACCOUNT_NAMES.items()]


def _groups() -> list[grp.struct_group]:
    return [grp.struct_group((name, "x", gid, [])) for gid, name in _ACCOUNT_NAMES.items()]


def _find_entry(entries: Callable[[], list[Any]], field: int, value: object) -> Any:
    for entry in entries():
        if entry[field] == value:
            return entry
    raise KeyError(f"no such user or group: {value!r}")


def install(machine: MachineInfo) -> None:
    """Replace the functions that describe the machine."""
    functions: dict[str, Any] = {
        **{name: partial(_constant, value) for name, value in _CONSTANT_RESULTS.items()},
        **dict.fromkeys(_NEED_TERMINAL, _no_terminal),
        **dict.fromkeys(_CHANGE_USER, _refuse_other_ids),
        **dict.fromkeys(_CHANGE_OWNER, _refuse_other_owner),
        **dict.fromkeys(("statvfs", "fstatvfs"), _disk_status),
        **dict.fromkeys(("getgroups", "getgrouplist"), lambda *_: [USER_ID]),
        "sched_getaffinity": lambda _pid: set(range(PROCESSORS)),
        "sysconf": partial(_read_setting, os.sysconf, os.sysconf_names, _SYSCONF),
        "confstr": partial(_read_setting, os.confstr, os.confstr_names, {"CS_GNU_LIBC_VERSION": "glibc 2.36"}),
        **{name: getattr(machine, name) for name in ("getpid", "uname", "getrlimit", "setrlimit", "prlimit")},
        "getpwall": _users,
        "getpwnam": partial(_find_entry, _users, _NAME_FIELD),
        "getpwuid": partial(_find_entry, _users, _ID_FIELD),
        "getgrall": _groups,
        "getgrnam": partial(_find_entry, _groups, _NAME_FIELD),
        "getgrgid": partial(_find_entry, _groups, _ID_FIELD),
    }
    for module in (os, posix, resource, pwd, grp):
        for name, function in functions.items():
            if hasattr(module, name):
                setattr(module, name, _like_builtin(name, function))
    # Keep automatic garbage collection off. Its timing depends on allocation counts, and thus on
    # which modules had cached bytecode. The scheduler collects at fixed intervals instead.
    vars(gc)["enable"] = partial(_constant, None)


def _like_builtin(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function with this name. Like a built-in function, it does not become a method when a class stores it."""
    wrapper: Any = staticmethod(function)
    wrapper.__name__ = name
    return wrapper  # type: ignore[no-any-return]  # it has the type of the original


def set_up(machine: MachineInfo, start: ProgramStart) -> None:
    """Set up the peer's machine for the program: host name, directory, environment and arguments."""
    machine.name = start.peer
    machine.pid = _FIRST_PID + start.instance
    platform: Any = sys.modules.get("platform")
    if platform is not None:  # `platform` caches the names of the machine
        platform._uname_cache = None
        platform._platform_cache.clear()
    os.chdir(start.directory)
    os.environ.update(
        {
            "HOME": start.directory,
            "HOSTNAME": start.peer,
            "PEER": start.peer,
            "PEERS": ",".join(start.peers),
            "TMPDIR": start.directory,
            **start.env,
        }
    )
    sys.argv[:] = [start.entry, *start.args]
    sys.orig_argv[:] = ["python", *sys.argv]
