"""Help a template to find out which Python imports it can preload.

A *template* is the Python process from which peers are forked (`guest/template.py`). An import can
be preloaded, or *shared*, only if it would do the same on every peer's machine. For example, if a
module calls `os.getpid()` on import:

1. The template sends `watch_calls`, and starts the import.
2. The dispatcher passes the system call to `note_call`, which signals the template.
3. The signal handler fetches `next_use`, and abandons the module with `give_up_import`.

Any system call counts as machine-specific unless it is known to be harmless. Wrongly giving up an
import only costs time, whereas wrongly sharing it gives all peers the same value.

A copy of the template that finds an import stale (`processes/guest/stale_imports.py`) starts again
by `execve`. It may do so only before its first *effect*, a call that a second start would repeat.
"""

import os
import re
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Final

from simharness.processes.containment.system_calls import WRITE_FLAGS
from simharness.processes.tracer import signals, system_files
from simharness.processes.tracer.abi.random import GRND_INSECURE
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.shared.guest_script import CALL_GUEST
from simharness.processes.tracer.shared.protocol import UnsharedImport
from simharness.processes.tracer.shared.unshared_imports import remaining_imports
from simharness.processes.tracer.threads import Process, Thread
from simharness.support import own_package
from simharness.support.project import is_in_packages

_SAME_ON_ALL_MACHINES: Final = frozenset(
    {
        *("getuid", "geteuid", "getgid", "getegid", "sysinfo", "prlimit64", "sched_getaffinity", "clock_getres"),
        *("futex", "getcwd", "request", "sched_setaffinity"),
        "gettid",  # each extension in Rust asks for it, and uses it only in messages
    }
)
"""The calls that a shared import may make, besides reading installed files."""
_PATH_ARGUMENTS: Final = {
    **dict.fromkeys(("open", "stat", "lstat", "access", "statfs"), 0),
    **dict.fromkeys(("openat", "newfstatat", "statx", "faccessat", "faccessat2"), 1),
}
"""For each system call, the index of its path argument."""
_WITHOUT_EFFECT: Final = frozenset(
    {
        *_SAME_ON_ALL_MACHINES,
        *("stat", "lstat", "fstat", "newfstatat", "statx", "statfs", "access", "faccessat", "faccessat2"),
        *("read", "pread64", "lseek", "ioctl", "fcntl", "close", "getdents64", "readlink", "readlinkat", "chdir"),
        *("clock_gettime", "gettimeofday", "time", "getrandom", "uname", "getpid", "getppid", "mmap"),
        *("rt_sigaction", "rt_sigprocmask", "rt_sigreturn", "sigaltstack"),
    }
)
"""Besides these, a process may open files for reading. It can get no other descriptor without an effect."""
_OPEN_FLAGS: Final = {"open": 1, "openat": 2}
_INSTALLED_PATH: Final = re.compile(r"/(site|dist)-packages/|\.(egg|dist)-info/|\.(py|pyc|so|zip)$")
"""The files below a project that the import system reads."""
_MAX_PATH_CHARACTERS: Final = 200
"""Keeps the answer of `next_use` short. The template would repeat a request with a long answer, and miss a use."""


class TemplateImports:
    """The imports of a template. It calls the methods marked "Request" through `python_guests.py`."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.unshared: dict[UnsharedImport, None] = {}
        """The imports that a template has given up."""
        self._uses: deque[str] = deque()
        """The uses that the template has not fetched yet. C code can make several before the signal handler runs."""
        self.with_effect: set[Process] = set()
        """The Python processes that have had an effect since their command began."""

    def watch_calls(self, thread: Thread, is_importing: bool) -> None:
        """Request: start or stop watching the system calls of a template's import."""
        self._machine.importer = thread if is_importing else None
        self._uses.clear()  # an abandoned import may have left some

    def note_call(self, thread: Thread, *, takes_time: bool) -> None:
        """Signal the template if its call depends on the machine. A call that takes no time reads a real file.

        Only the template knows which module made the call.
        """
        machine = self._machine
        if thread is machine.importer and (
            _depends_on_machine(machine, thread) if takes_time else _is_project_file(machine, thread)
        ):
            self._uses.append(_describe_use(machine, thread))
            signals.send(thread, CALL_GUEST, to_process=False)

    def note_effect(self, thread: Thread) -> None:
        """Remember a process if its current call is an effect."""
        name = thread.call_name
        only_reads = name in _OPEN_FLAGS and not thread.arguments[_OPEN_FLAGS[name]] & WRITE_FLAGS
        if not (only_reads or name in _WITHOUT_EFFECT):
            self.with_effect.add(thread.process)

    def next_use(self, _thread: Thread) -> str:
        """Request: return the oldest use of the machine that a template was signalled for, or an empty string."""
        return self._uses.popleft() if self._uses else ""

    def claim_cold_start(self, thread: Thread) -> bool:
        """Request: return whether a copy may start again, because it has had no effect. It must then do so."""
        if thread.process in self.with_effect:
            return False
        thread.process.needs_cold_start = True
        return True

    def give_up_import(
        self, _thread: Thread, running: list[str], resource: str, loaded: list[str] | None, path: list[str]
    ) -> list[str] | None:
        """Request: record that an import cannot be shared, and return its dependencies that still can.

        Return None if no later import can be shared, because of a change that those imports must see.

        Args:
            running: The modules that are being imported, outermost first.
            resource: What the import has used, in words.
            loaded: The names in `sys.modules`, or None if the environment has already changed.
            path: The template's `sys.path`.
        """
        names = None if loaded is None else remaining_imports(running, set(loaded), path)
        module = running[-1]
        if names is None:
            change = "changes the environment" if loaded is None else "changes `sys.path` or applies monkey patches"
            self.unshared[UnsharedImport(module, f"uses {resource} and {change} on import")] = None
            return None
        self.unshared[UnsharedImport(module, f"uses {resource} on import", tuple(running))] = None
        given_up = [package for cause in self.unshared for package in cause.packages or ()]
        return [name for name in names if not is_in_packages(name, given_up)]


def _describe_use(machine: Machine, thread: Thread) -> str:
    """Name the file that the current call reads, or else the call."""
    path = _path_read(machine, thread)
    if path in machine.streams:
        return f"the file of {machine.streams[path]}"
    return f"the file {path[:_MAX_PATH_CHARACTERS]}" if path else f"the system call {thread.call_name}"


def _depends_on_machine(machine: Machine, thread: Thread) -> bool:
    """Tell whether the current call of a template keeps the peers from sharing an import."""
    if thread.call_name == "clock_gettime":
        # Python reads the monotonic clock whenever it takes a lock. That is harmless, because the
        # template's clock is behind every peer's clock.
        return thread.arguments[0] != time.CLOCK_MONOTONIC
    if thread.call_name == "getrandom":
        # Rust seeds its hash tables with GRND_INSECURE. Peers may share that seed, just as they share
        # Python's hash seed.
        return not thread.arguments[2] & GRND_INSECURE
    if thread.call_name in _SAME_ON_ALL_MACHINES:
        return False
    if thread.call_name == "statfs":  # libselinux, which many wheels include, looks for its file system
        return _path_read(machine, thread) not in {"/sys/fs/selinux", "/selinux"}
    # Extensions in Rust read `/proc/self/cgroup` to count the processors, and libselinux reads `/proc/filesystems`.
    return not system_files.is_same_on_all_machines(_path_read(machine, thread))


def _is_project_file(machine: Machine, thread: Thread) -> bool:
    """Tell whether the current call names a file of the project, of which a peer may have its own version."""
    if thread.call_name not in _PATH_ARGUMENTS:
        return False
    template = machine.start.template
    path = os.path.normpath(os.path.join(template.working_directory, _path_read(machine, thread)))  # noqa: PTH118  # any text
    if _INSTALLED_PATH.search(path) or path.startswith((f"{sys.prefix}/", f"{sys.base_prefix}/", own_package.PACKAGE)):
        return False
    roots = tuple([f"{root}/" for root in (*template.project, template.working_directory)])
    return path.startswith(roots) and not os.path.isdir(path)  # noqa: PTH112  # it never raises


def _path_read(machine: Machine, thread: Thread) -> str:
    """Return the path that the current call opens, describes or reads, or an empty string."""
    name = thread.call_name
    with suppress(OSError):
        if name in _PATH_ARGUMENTS:
            address = thread.arguments[_PATH_ARGUMENTS[name]]
            path = thread.read_text(address) if address else ""
            if path:
                return path
        if name in {"read", "fstat", "newfstatat", "statx", "lseek", "ioctl"}:
            path = machine.files.guest_path(thread.process.link(f"fd/{thread.arguments[0]}"))
            return path.replace(f"/proc/{thread.process.id}/", "/proc/self/")
    return ""
