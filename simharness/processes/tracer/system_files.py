"""The files of `/proc`, `/sys` and `/etc` that describe a machine. Each is written when a guest asks for it."""

import errno
import hashlib
import os
import re
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer import name_server
from simharness.processes.tracer.calls.clocks import TICK_NS
from simharness.processes.tracer.calls.identity import KERNEL_RELEASE, MEMORY_BYTES, OPEN_FILES, USER_ID
from simharness.processes.tracer.shared.protocol import HOME
from simharness.processes.tracer.threads import Thread

GENERATED: Final = re.compile(
    r"/(proc|sys|etc/(hosts|hostname|passwd|group|resolv\.conf|nsswitch\.conf|machine-id|timezone|localtime|host\.conf|gai\.conf|mtab))"
    r"(/|$)"
)
"""The paths for which this module answers. A path among them that it does not list is missing."""
_OF_PROCESS: Final = re.compile(r"/proc/(self|thread-self|\d+)(/task/(\d+))?(/|$)(.*)")
_REAL: Final = re.compile(r"(fd|fdinfo|exe|cwd|root|maps|cmdline|environ|comm)(/|$)")
"""Entries of a process that the kernel may answer, because they hold no ids, times or sizes."""
_MEMORY_KB: Final = MEMORY_BYTES // 1024
_MEMORY: Final = {
    "MemTotal": _MEMORY_KB,
    **dict.fromkeys(("MemFree", "MemAvailable"), _MEMORY_KB // 2),
    **dict.fromkeys(("Buffers", "Cached", "Active", "Inactive", "Shmem", "SwapTotal", "SwapFree"), 0),
    "Hugepagesize": 2_048,
}
_SIZE_PAGES, _RESIDENT_PAGES = 25_000, 2_000
_MOUNTS: Final = "/dev/sda / ext4 rw 0 0\n"
_CONSTANT: Final = {
    "/etc/passwd": f"root:x:0:0::/root:/bin/sh\nuser:x:{USER_ID}:{USER_ID}::{HOME}:/bin/sh\n",
    "/etc/group": f"root:x:0:\nuser:x:{USER_ID}:\n",
    "/etc/resolv.conf": f"nameserver {name_server.ADDRESS.address}\n",
    "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\nservices: files\nprotocols: files\n",
    "/etc/timezone": "UTC\n",
    "/etc/mtab": _MOUNTS,
    "/proc/mounts": _MOUNTS,
    "/proc/filesystems": "\text4\n",
    "/proc/cpuinfo": "processor\t: 0\nphysical id\t: 0\ncore id\t: 0\ncpu cores\t: 1\ncpu MHz\t: 2000.000\n\n",
    "/proc/loadavg": "0.00 0.00 0.00 1/1 1\n",
    "/proc/meminfo": "".join(f"{name}: {size} kB\n" for name, size in _MEMORY.items()),
    "/proc/version": f"Linux version {KERNEL_RELEASE}\n",
    "/proc/sys/kernel/osrelease": f"{KERNEL_RELEASE}\n",
    "/proc/sys/net/core/somaxconn": "4096\n",
    "/proc/sys/vm/overcommit_memory": "1\n",
    "/proc/sys/vm/max_map_count": "262144\n",
    **dict.fromkeys([f"/sys/devices/system/cpu/{name}" for name in ("online", "possible", "present")], "0\n"),
}


def _machine_id(thread: Thread, salt: object = "") -> uuid.UUID:
    return uuid.UUID(bytes=hashlib.sha256(f"{thread.machine.start.peer}{salt}".encode()).digest()[:16])


def _processor_times(thread: Thread) -> str:
    boot_s = (thread.machine.wall_ns() - thread.machine.scheduler.now_ns) // 1_000_000_000
    return "".join(f"cpu{number}{' 0' * 10}\n" for number in (" ", 0)) + f"btime {boot_s}\n"


_OF_MACHINE: Final[dict[str, Callable[[Thread], str]]] = {
    "/etc/hosts": lambda thread: f"127.0.0.1 localhost\n{thread.machine.stack.address} {thread.machine.start.peer}\n",
    "/etc/hostname": lambda thread: f"{thread.machine.start.peer}\n",
    "/etc/machine-id": lambda thread: f"{_machine_id(thread).hex}\n",
    "/proc/stat": _processor_times,
    "/proc/uptime": lambda thread: f"{thread.machine.scheduler.now_ns // 1_000_000_000}.00 0.00\n",
    "/proc/sys/kernel/hostname": lambda thread: f"{thread.machine.start.peer}\n",
    "/proc/sys/kernel/random/boot_id": lambda thread: f"{_machine_id(thread, thread.machine.start.boot_ns)}\n",
    "/proc/sys/kernel/random/uuid": lambda thread: (
        f"{uuid.UUID(bytes=thread.machine.random.randbytes(16), version=4)}\n"
    ),
}


def _process_files(target: Thread, pid: int) -> dict[str, str]:
    process, ids = target.process, target.machine.processes.virtual_id
    name = os.fsdecode(process.read_file(f"task/{target.tid}/comm").rstrip())
    parent, state = ids(process.parent.pid) if process.parent else 1, "R" if target.wait is None else "S"
    group, session, count = process.group, process.session, len(process.threads)
    status = {
        "Name": name,
        "State": state,
        "Tgid": ids(process.pid),
        "Pid": pid,
        "PPid": parent,
        "TracerPid": 0,
        **dict.fromkeys(("Uid", "Gid"), "\t".join([str(USER_ID)] * 4)),
        "VmSize": f"{4 * _SIZE_PAGES} kB",
        "VmRSS": f"{4 * _RESIDENT_PAGES} kB",
        "Threads": count,
        "Cpus_allowed_list": 0,
        "voluntary_ctxt_switches": 0,
        "nonvoluntary_ctxt_switches": 0,
    }
    return {
        "stat": f"{pid} ({name}) {state} {parent} {group} {session} 0 -1{' 0' * 9} 20 0 {count} 0 {process.start_ns // TICK_NS} "
        f"{4096 * _SIZE_PAGES} {_RESIDENT_PAGES}{' 0' * 28}\n",
        "statm": f"{_SIZE_PAGES} {_RESIDENT_PAGES} 0 0 0 0 0\n",
        "status": "".join(f"{key}:\t{value}\n" for key, value in status.items()),
        "limits": f"Limit  Soft Limit  Hard Limit  Units\nMax open files  {OPEN_FILES}  {OPEN_FILES}  files\n",
        "oom_score_adj": "0\n",
        "cgroup": "0::/\n",
        "mounts": _MOUNTS,
        "mountinfo": "1 0 8:0 / / rw - ext4 /dev/sda rw\n",
    }


def _use_of_mappings(target: Thread) -> str:
    """Give each mapping one page that is changed and shared. On arm64, Redis starts only if it finds that after a `fork`."""
    spans = [
        line.split(maxsplit=2)[:2] for line in target.process.read_file("maps").decode(errors="replace").splitlines()
    ]
    return "".join(f"{span} {rights} 00000000 00:00 0\nRss: 4 kB\nShared_Dirty: 4 kB\n" for span, rights in spans)


def is_same_on_all_machines(path: str) -> bool:
    """Tell whether a path of this module has a fixed content, or is always missing."""
    if not GENERATED.match(path) or os.path.normpath(path) != path.rstrip("/"):
        return False
    if match := _OF_PROCESS.fullmatch(path):
        return match[1] == "self" and match[5] in {"cgroup", "limits", "mounts", "mountinfo"}
    return not any(f"{known}/".startswith(f"{path.rstrip('/')}/") for known in _OF_MACHINE)


def real_path(thread: Thread, path: str) -> str:
    """Return the real file for a path that `GENERATED` matches.

    Raises:
        OSError: ENOENT.
    """
    machine = thread.machine
    real = Path(f"{machine.disk.volatile}{path}")
    if match := _OF_PROCESS.fullmatch(path):
        return _of_process(thread, match)
    if path in _CONSTANT or path in _OF_MACHINE:
        _write(thread, real, _CONSTANT.get(path) or _OF_MACHINE[path](thread))
    elif path == "/proc":
        _list(thread, real, [machine.processes.virtual_id(process.pid) for process in machine.processes.alive])
    elif any(known.startswith(f"{path}/") for known in (*_CONSTANT, *_OF_MACHINE)):
        _make_directory(thread, real)
    else:
        raise failure(errno.ENOENT)
    return str(real)


def _of_process(thread: Thread, match: re.Match[str]) -> str:
    processes, (owner, _, task, _, name) = thread.machine.processes, match.groups()
    pid = processes.virtual_id({"self": thread.process.pid, "thread-self": thread.tid}.get(owner, 0)) or int(owner)
    try:
        target = processes.thread(int(task or pid))
    except ProcessLookupError:
        raise failure(errno.ENOENT) from None
    if _REAL.match(name):
        return f"/proc/{target.tid}/{name}"
    real = Path(f"{thread.machine.disk.volatile}/proc/{pid}{match[2] or ''}/{name}")
    if name == "task":
        _list(thread, real, [processes.virtual_id(other.tid) for other in target.process.threads])
    elif not name:
        _make_directory(thread, real)
    elif name == "smaps":
        _write(thread, real, _use_of_mappings(target))
    elif (text := _process_files(target, int(task or pid)).get(name)) is not None:
        _write(thread, real, text)
    else:
        raise failure(errno.ENOENT)
    return str(real)


def _make_directory(thread: Thread, path: Path) -> None:
    if not path.exists():
        _make_directory(thread, path.parent)
        path.mkdir()
        thread.machine.disk.note_created(str(path), thread.machine.wall_ns())


def _write(thread: Thread, path: Path, text: str) -> None:
    written = thread.machine.files.generated
    if written.get(str(path)) == text:  # Redis reads /proc/self/stat ten times a second
        return
    written[str(path)], is_new = text, not path.exists()
    _make_directory(thread, path.parent)
    path.write_text(text)
    if is_new:
        thread.machine.disk.note_created(str(path), thread.machine.wall_ns())


def _list(thread: Thread, directory: Path, ids: list[int]) -> None:
    """Make these the numbered entries of a directory."""
    _make_directory(thread, directory)
    for entry in sorted(directory.iterdir()):
        if entry.name.isdigit() and int(entry.name) not in ids:
            entry.rename(
                thread.machine.disk.volatile / f"{directory.name}-{entry.name}"
            )  # a guest may still have it open
    for number in ids:
        _make_directory(thread, directory / str(number))
