"""Simulate a few files in `/etc`, `/proc` and `/sys`, and hide the rest from a program.

The real files describe the real machine, so reading them would make a run depend on it. The
replacements for `open`, `stat` and `listdir` therefore call `simulated_content` first. By then `os`,
`time` and `uuid` are patched, so the calls below return the simulated peer's values.
"""

import errno
import os
import posixpath
import re
import time
import uuid
from collections.abc import Callable
from typing import Any, Final

from simharness.processes.program.guest import machine

_SYSTEM_PATH: Final = re.compile(r"/+(etc|proc|sys)(/|$)")
_PASSTHROUGH_PATH: Final = re.compile(
    r"/+(etc/(ssl|pki|ld\.so\.cache)|proc/self/(fd|cwd|mem)|proc/sys/kernel/yama)(/|$)"
)
"""Paths that stay real: certificates, the shared library cache, and files that the simulator reads."""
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


def _render_cpuinfo() -> str:
    return "".join(f"processor\t: {cpu}\nphysical id\t: {cpu}\ncpu cores\t: 1\n\n" for cpu in _PROCESSORS)


def _render_meminfo() -> str:
    return "".join(f"{name}: {size} kB\n" for name, size in _MEMORY.items())


def _render_stat() -> str:
    counters = " 0" * 10
    per_cpu = "".join(f"cpu{cpu}{counters}\n" for cpu in _PROCESSORS)
    return f"cpu{counters}\n{per_cpu}btime {_boot_time()}\n"


_FILES: Final[dict[str, Callable[[], str]]] = {
    "/etc/hostname": lambda: f"{os.uname().nodename}\n",
    "/etc/hosts": lambda: "127.0.0.1 localhost\n",
    "/etc/machine-id": lambda: f"{_machine_id().hex}\n",
    "/etc/os-release": lambda: 'NAME="Linux"\nID=linux\nPRETTY_NAME="Linux"\n',
    "/etc/resolv.conf": lambda: "nameserver 127.0.0.1\n",
    "/etc/timezone": lambda: "UTC\n",
    "/proc/cpuinfo": _render_cpuinfo,
    "/proc/loadavg": lambda: f"0.00 0.00 0.00 1/1 {os.getpid()}\n",
    "/proc/meminfo": _render_meminfo,
    "/proc/stat": _render_stat,
    "/proc/sys/kernel/hostname": lambda: f"{os.uname().nodename}\n",
    "/proc/sys/kernel/random/uuid": lambda: f"{uuid.uuid4()}\n",
    "/proc/uptime": lambda: f"{os.times().elapsed:.2f} 0.00\n",
}


def simulated_content(path: Any) -> bytes | None:
    """Return the content of a simulated system file, or None if the path or descriptor names a real file.

    Raises:
        FileNotFoundError: If the path is in a system directory, and is hidden.
    """
    if path is None or isinstance(path, int):
        return None
    name = posixpath.normpath(os.fsdecode(path))
    if not _SYSTEM_PATH.match(name) or _PASSTHROUGH_PATH.match(name):
        return None
    if name not in _FILES:
        raise FileNotFoundError(errno.ENOENT, "No such file or directory on the simulated machine", os.fspath(path))
    return _FILES[name]().encode()
