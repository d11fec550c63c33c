"""Generate the files in `/proc`, `/sys` and `/etc` that describe a simulated machine.

The host's versions would leak its name, load and process ids into the run. So when a guest uses a
path that matches `GENERATED`, `file_system.py` calls `SystemFiles.real_path`. That method writes the
simulated contents into the peer's volatile (temporary) directory, and the guest's system call is
redirected there.
"""

import errno
import hashlib
import os
import re
import socket
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer import name_server
from simharness.processes.tracer.processes import Processes
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.shared.protocol import HOME, Boot
from simharness.processes.tracer.socket_tables import SocketTables
from simharness.processes.tracer.threads import INIT_ID, USER_ID, Scheduler, Thread
from simharness.processes.tracer.timers import TICK_NS

MEMORY_BYTES: Final = 8 << 30
STACK_BYTES: Final = 8 << 20
OPEN_FILES: Final = 65_536
KERNEL_RELEASE: Final = "6.0.0"
GENERATED: Final = re.compile(
    r"/(proc|sys|etc/(hosts|hostname|passwd|group|resolv\.conf|nsswitch\.conf|machine-id|timezone|localtime|host\.conf|gai\.conf|mtab))"
    r"(/|$)"
)
"""The paths that this module handles. Any that are not defined below appear not to exist."""
_PROCESS_PATH: Final = re.compile(
    r"/proc/(?P<owner>self|thread-self|\d+)(?P<task>/task/(?P<tid>\d+))?(/|$)(?P<name>.*)"
)
_PASSED_THROUGH: Final = re.compile(r"(fd|fdinfo|exe|cwd|root|maps|cmdline|environ|comm)(/|$)")
"""Entries of `/proc/PID` that come from the real kernel. `fdinfo` and `maps` show real inode numbers."""
_MEMORY_KB: Final = MEMORY_BYTES // 1024
_MEMINFO_KB: Final = {
    "MemTotal": _MEMORY_KB,
    **dict.fromkeys(("MemFree", "MemAvailable"), _MEMORY_KB // 2),
    **dict.fromkeys(("Buffers", "Cached", "Active", "Inactive", "Shmem", "SwapTotal", "SwapFree"), 0),
    "Hugepagesize": 2_048,
}
_SIZE_PAGES: Final = 25_000
_RESIDENT_PAGES: Final = 2_000
_MOUNTS: Final = "/dev/sda / ext4 rw 0 0\n"
_CONSTANT_FILES: Final = {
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
    "/proc/meminfo": "".join(f"{name}: {size} kB\n" for name, size in _MEMINFO_KB.items()),
    "/proc/version": f"Linux version {KERNEL_RELEASE}\n",
    "/proc/sys/kernel/osrelease": f"{KERNEL_RELEASE}\n",
    "/proc/sys/net/core/somaxconn": "4096\n",
    "/proc/sys/vm/overcommit_memory": "1\n",
    "/proc/sys/vm/max_map_count": "262144\n",
    **dict.fromkeys([f"/sys/devices/system/cpu/{name}" for name in ("online", "possible", "present")], "0\n"),
}


def _machine_id(files: "SystemFiles", salt: object = "") -> uuid.UUID:
    return uuid.UUID(bytes=hashlib.sha256(f"{files.start.peer}{salt}".encode()).digest()[:16])


def _processor_times(files: "SystemFiles") -> str:
    boot_s = (files.scheduler.wall_ns() - files.scheduler.now_ns) // 1_000_000_000
    return "".join(f"cpu{number}{' 0' * 10}\n" for number in (" ", 0)) + f"btime {boot_s}\n"


_MACHINE_FILES: Final[dict[str, Callable[["SystemFiles"], str]]] = {
    "/etc/hosts": lambda files: f"127.0.0.1 localhost\n{files.address} {files.start.peer}\n",
    "/etc/hostname": lambda files: f"{files.start.peer}\n",
    "/etc/machine-id": lambda files: f"{_machine_id(files).hex}\n",
    "/proc/net/tcp": lambda files: files.sockets.format_tcp_table(socket.AF_INET),
    "/proc/net/tcp6": lambda files: files.sockets.format_tcp_table(socket.AF_INET6),
    "/proc/net/udp": lambda files: files.sockets.format_udp_table(socket.AF_INET),
    "/proc/net/udp6": lambda files: files.sockets.format_udp_table(socket.AF_INET6),
    "/proc/net/unix": lambda files: files.sockets.format_unix_table(),
    "/proc/stat": _processor_times,
    "/proc/uptime": lambda files: f"{files.scheduler.now_ns // 1_000_000_000}.00 0.00\n",
    "/proc/sys/kernel/hostname": lambda files: f"{files.start.peer}\n",
    "/proc/sys/kernel/random/boot_id": lambda files: f"{_machine_id(files, files.start.boot_ns)}\n",
    "/proc/sys/kernel/random/uuid": lambda files: f"{uuid.UUID(bytes=files.random.randbytes(16), version=4)}\n",
}


def _process_files(target: Thread, pid: int) -> dict[str, str]:
    """Return the contents of the files in `/proc/PID`, by name. See `proc(5)` for the formats."""
    process = target.process
    name = os.fsdecode(process.read_file(f"task/{target.tid}/comm").rstrip())
    parent = process.parent.id if process.parent else INIT_ID
    state = "R" if target.wait is None else "S"
    group = process.group
    session = process.session
    thread_count = len(process.threads)
    status = {
        "Name": name,
        "State": state,
        "Tgid": process.id,
        "Pid": pid,
        "PPid": parent,
        "TracerPid": 0,
        **dict.fromkeys(("Uid", "Gid"), "\t".join([str(USER_ID)] * 4)),
        "VmSize": f"{4 * _SIZE_PAGES} kB",
        "VmRSS": f"{4 * _RESIDENT_PAGES} kB",
        "Threads": thread_count,
        "Cpus_allowed_list": 0,
        "voluntary_ctxt_switches": 0,
        "nonvoluntary_ctxt_switches": 0,
    }
    stat_fields = (
        f"{pid} ({name}) {state} {parent} {group} {session}",
        "0 -1" + " 0" * 9,  # no terminal, flags, page faults or CPU time
        f"20 0 {thread_count} 0",  # priority, nice, threads, interval timer
        f"{process.start_ns // TICK_NS} {4096 * _SIZE_PAGES} {_RESIDENT_PAGES}",
    )
    return {
        "stat": " ".join(stat_fields) + " 0" * 28 + "\n",
        "statm": f"{_SIZE_PAGES} {_RESIDENT_PAGES} 0 0 0 0 0\n",
        "status": "".join(f"{key}:\t{value}\n" for key, value in status.items()),
        "limits": f"Limit  Soft Limit  Hard Limit  Units\nMax open files  {OPEN_FILES}  {OPEN_FILES}  files\n",
        "oom_score_adj": "0\n",
        "cgroup": "0::/\n",
        "mounts": _MOUNTS,
        "mountinfo": "1 0 8:0 / / rw - ext4 /dev/sda rw\n",
    }


def _format_smaps(target: Thread) -> str:
    """Report one shared dirty page per mapping.

    On arm64, Redis refuses to start unless it finds such a page after a `fork`.
    """
    spans = [
        line.split(maxsplit=2)[:2] for line in target.process.read_file("maps").decode(errors="replace").splitlines()
    ]
    return "".join(f"{span} {rights} 00000000 00:00 0\nRss: 4 kB\nShared_Dirty: 4 kB\n" for span, rights in spans)


def is_same_on_all_machines(path: str) -> bool:
    """Tell whether a path of this module has a fixed content, or is always missing."""
    if not GENERATED.match(path) or os.path.normpath(path) != path.rstrip("/"):
        return False
    if match := _PROCESS_PATH.fullmatch(path):
        return match["owner"] == "self" and match["name"] in {"cgroup", "limits", "mounts", "mountinfo"}
    return not any(f"{known}/".startswith(f"{path.rstrip('/')}/") for known in _MACHINE_FILES)


@dataclass(frozen=True)
class SystemFiles:
    """The generated files of one machine, and the state that they describe."""

    start: Boot
    address: str
    random: Random
    disk: PeerDisk
    scheduler: Scheduler
    processes: Processes
    sockets: SocketTables
    written: dict[str, str] = field(default_factory=dict)
    """The latest contents, by real path."""

    def real_path(self, thread: Thread, path: str) -> str:
        """Return the real file for a path that `GENERATED` matches.

        Raises:
            OSError: ENOENT.
        """
        real = Path(f"{self.disk.volatile}{path}")
        if match := _PROCESS_PATH.fullmatch(path):
            return self._real_process_path(thread, match)
        if path in _CONSTANT_FILES or path in _MACHINE_FILES:
            self._write_file(real, _CONSTANT_FILES.get(path) or _MACHINE_FILES[path](self))
        elif path == "/proc":
            self._update_id_directories(real, [process.id for process in self.processes.alive])
        elif any(known.startswith(f"{path}/") for known in (*_CONSTANT_FILES, *_MACHINE_FILES)):
            self._make_directory(real)
        else:
            raise failure(errno.ENOENT)
        return str(real)

    def _real_process_path(self, thread: Thread, match: re.Match[str]) -> str:
        """Implement `real_path` for a path below `/proc/PID`."""
        processes = self.processes
        name = match["name"]
        if match["owner"] == "self":
            pid = thread.process.id
        elif match["owner"] == "thread-self":
            pid = processes.virtual_id(thread.tid)
        else:
            pid = int(match["owner"])
        target_id = int(match["tid"]) if match["tid"] else pid
        try:
            target = processes.thread(target_id)
        except ProcessLookupError:
            raise failure(errno.ENOENT) from None
        warm_exec = target.process.warm_exec
        replaced_files = warm_exec.process_files() if warm_exec else {}
        if _PASSED_THROUGH.match(name) and name not in replaced_files:
            return f"/proc/{target.tid}/{name}"
        if name == "net" or name.startswith("net/"):
            return self.real_path(thread, f"/proc/{name}")
        real = Path(f"{self.disk.volatile}/proc/{pid}{match['task'] or ''}/{name}")
        if name == "task":
            self._update_id_directories(real, [processes.virtual_id(other.tid) for other in target.process.threads])
        elif not name:
            self._make_directory(real)
        elif name == "smaps":
            self._write_file(real, _format_smaps(target))
        elif (text := (_process_files(target, target_id) | replaced_files).get(name)) is not None:
            self._write_file(real, text)
        else:
            raise failure(errno.ENOENT)
        return str(real)

    def _make_directory(self, path: Path) -> None:
        if not path.exists():
            self._make_directory(path.parent)
            path.mkdir()
            self.disk.note_created(str(path), self.scheduler.wall_ns())

    def _write_file(self, path: Path, text: str) -> None:
        if self.written.get(str(path)) == text:  # Redis reads /proc/self/stat ten times a second
            return
        self.written[str(path)] = text
        is_new = not path.exists()
        self._make_directory(path.parent)
        path.write_bytes(os.fsencode(text))
        if is_new:
            self.disk.note_created(str(path), self.scheduler.wall_ns())

    def _update_id_directories(self, directory: Path, virtual_ids: list[int]) -> None:
        """Give `directory` one subdirectory for each process or thread id, and remove stale ids."""
        self._make_directory(directory)
        for entry in sorted(directory.iterdir()):
            if entry.name.isdigit() and int(entry.name) not in virtual_ids:
                # Move it away instead of deleting it, because a guest may still have it open.
                entry.rename(self.disk.volatile / f"{directory.name}-{entry.name}")
        for number in virtual_ids:
            self._make_directory(directory / str(number))
