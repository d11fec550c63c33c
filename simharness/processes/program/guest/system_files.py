"""The files in `/etc`, `/proc` and `/sys`. The real ones describe the real machine, so a program sees only a few simulated ones."""

import errno
import os
import posixpath
import re
import time
import uuid
from collections.abc import Callable
from typing import Any, Final

from simharness.processes.program.guest import machine

_SYSTEM: Final = re.compile(r"/+(etc|proc|sys)(/|$)")
_REAL: Final = re.compile(r"/+(etc/(ssl|pki|ld\.so\.cache)|proc/self/(fd|cwd|mem)|proc/sys/kernel/yama)(/|$)")
"""Certificates, the list of shared libraries, and what the simulator itself reads."""
_MEMORY_KB: Final = machine.MEMORY_BYTES // 1024
_MEMORY: Final = {
    "MemTotal": _MEMORY_KB,
    **dict.fromkeys(("MemFree", "MemAvailable"), _MEMORY_KB // 2),
    **dict.fromkeys(("Buffers", "Cached", "Active", "Inactive", "Shmem", "SwapTotal", "SwapFree"), 0),
}
_PROCESSORS: Final = range(machine.PROCESSORS)


def _machine_id() -> uuid.UUID:
    return uuid.uuid5(uuid.NAMESPACE_DNS, os.uname().nodename)


def _boot_time() -> int:
    return int(time.time() - time.monotonic())


_FILES: Final[dict[str, Callable[[], str]]] = {
    "/etc/hostname": lambda: f"{os.uname().nodename}\n",
    "/etc/hosts": lambda: "127.0.0.1 localhost\n",
    "/etc/machine-id": lambda: f"{_machine_id().hex}\n",
    "/etc/os-release": lambda: 'NAME="Linux"\nID=linux\nPRETTY_NAME="Linux"\n',
    "/etc/resolv.conf": lambda: "nameserver 127.0.0.1\n",
    "/etc/timezone": lambda: "UTC\n",
    "/proc/cpuinfo": lambda: "".join(f"processor\t: {n}\nphysical id\t: {n}\ncpu cores\t: 1\n\n" for n in _PROCESSORS),
    "/proc/loadavg": lambda: f"0.00 0.00 0.00 1/1 {os.getpid()}\n",
    "/proc/meminfo": lambda: "".join(f"{name}: {size} kB\n" for name, size in _MEMORY.items()),
    "/proc/stat": lambda: "".join(f"cpu{n}{' 0' * 10}\n" for n in ("", *_PROCESSORS)) + f"btime {_boot_time()}\n",
    "/proc/sys/kernel/hostname": lambda: f"{os.uname().nodename}\n",
    "/proc/sys/kernel/random/uuid": lambda: f"{uuid.uuid4()}\n",
    "/proc/uptime": lambda: f"{os.times().elapsed:.2f} 0.00\n",
}


def simulated_content(path: Any) -> bytes | None:
    """Return the content of a simulated system file, or None if the path or descriptor names a real file.

    Raises:
        FileNotFoundError: For each other path in the directories of the system.
    """
    if path is None or isinstance(path, int):
        return None
    name = posixpath.normpath(os.fsdecode(path))
    if not _SYSTEM.match(name) or _REAL.match(name):
        return None
    if name not in _FILES:
        raise FileNotFoundError(errno.ENOENT, "No such file or directory on the simulated machine", os.fspath(path))
    return _FILES[name]().encode()
