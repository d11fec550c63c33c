"""Handle `stat`, `statfs`, `access` and `readlink`, and hide the values that vary between runs.

`FileSystem.locate` sorts the paths of a traced program (a *guest*) into two kinds:

- *Private* files belong to the simulated machine. Their inode numbers and times come from the disk's
  `FileRecord`, and their owner is the simulated user.
- *Host* files are installed on the real machine, or in the user's project (`project_path`). The
  kernel answers most calls on them. These calls are *free*: they take no virtual time, because their
  number depends on caches such as Python's bytecode.

A location `is_rewritten` if the kernel needs its real path in place of the guest's path.
`handler.py` explains what handlers return.
"""

import errno
import os
import re
import stat
from typing import Final

from simharness.processes.containment.write_access import DEVICES, Change
from simharness.processes.tracer.abi.c_types import Int, aligned, as_int
from simharness.processes.tracer.abi.fcntl import AT_EMPTY_PATH, AT_FDCWD, AT_SYMLINK_NOFOLLOW
from simharness.processes.tracer.abi.limits import NAME_MAX
from simharness.processes.tracer.abi.native import Stat
from simharness.processes.tracer.abi.stat import S_BLKSIZE
from simharness.processes.tracer.abi.statfs import EXT4_SUPER_MAGIC, ST_VALID, StatFs
from simharness.processes.tracer.call_results import DONE_FREE, RUN_FREE
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.calls.path_arguments import (
    locate_argument,
    policy_for_symlink,
    real_status,
    rewritten_arguments,
)
from simharness.processes.tracer.file_system import Location
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import USER_ID, HandlerResult, Thread
from simharness.processes.tracer.virtual_files import link_of
from simharness.support.units import NS_PER_S

_BLOCK_BYTES: Final = 4096
_DISK_BLOCKS: Final = (100 << 30) // _BLOCK_BYTES
_FILE_SYSTEM: Final = StatFs(
    type=EXT4_SUPER_MAGIC,
    bsize=_BLOCK_BYTES,
    blocks=_DISK_BLOCKS,
    bfree=_DISK_BLOCKS // 2,
    bavail=_DISK_BLOCKS // 2,
    files=_DISK_BLOCKS // 2,
    ffree=_DISK_BLOCKS // 2,
    namelen=NAME_MAX,
    frsize=_BLOCK_BYTES,
    flags=ST_VALID,
)
"""What `statfs` reports for every path: a 100 GiB ext4 file system that is half full."""
_TERMINAL_DEVICE: Final = os.makedev(136, 0)
"""The device number of `/dev/pts/0`."""
_OWNER_SHIFT: Final = 6
"""Moves the owner's permissions in a mode to where R_OK, W_OK and X_OK are."""


@handles("newfstatat")
def _fstatat(machine: Machine, thread: Thread, directory: Int, path_at: int, address: int, flags: Int) -> HandlerResult:
    path = thread.read_text(path_at) if path_at else ""
    if not path and flags & AT_EMPTY_PATH and directory != AT_FDCWD:
        return _fstat(machine, thread, directory, address)
    if not path and flags & AT_EMPTY_PATH:
        path = "."
    no_follow = flags & AT_SYMLINK_NOFOLLOW
    location = machine.files.locate(thread, path, directory, policy_for_symlink(no_follow))
    if not location.is_private and (location.project_path or not location.is_rewritten):
        return _stat_host_file(machine, thread, location, address, follows=not no_follow)
    status = real_status(machine, location.real, follows=not no_follow)
    # `locate` has followed all links except those in `/proc`, and the device is that of the file behind the link.
    follows_proc_link = location.real.startswith("/proc/") and not stat.S_ISLNK(status.st_mode)
    real = os.path.realpath(location.real) if follows_proc_link else location.real
    simulated = _simulated_status(machine, status, real)
    if stat.S_ISLNK(status.st_mode):  # its size is the length of its target
        simulated.size = len(os.fsencode(_guest_link_target(machine, location.real)))
    simulated.write(thread, address)
    return 0


def _stat_host_file(
    machine: Machine, thread: Thread, location: Location, address: int, *, follows: bool
) -> HandlerResult:
    """Stat a host file. A directory that the guest has not changed reports the time 0.

    The real time changes whenever a tool creates a cache there. Python would then list the
    directory again, which would shift the addresses of objects allocated later.
    """
    path = location.real
    overlay = machine.files.overlay
    try:
        status = os.stat(path, follow_symlinks=follows)  # noqa: PTH116  # faster
    except OSError:
        return _stat_in_kernel(thread, location)
    if not stat.S_ISDIR(status.st_mode) or f"{path}/".startswith(("/proc/", *machine.start.template.writable)):
        return _stat_in_kernel(thread, location)
    mode = status.st_mode
    modified_ns = 0
    if overlay.is_merged(location.project_path):
        private_path = overlay.on_disk(location.project_path)
        mode = os.lstat(private_path).st_mode
        modified_ns = machine.disk.modified_ns(private_path)
    seconds, rest_ns = divmod(modified_ns, NS_PER_S)
    Stat(
        dev=status.st_dev,
        ino=status.st_ino,
        nlink=1,
        mode=mode,
        uid=status.st_uid,
        gid=status.st_gid,
        size=_BLOCK_BYTES,
        blksize=_BLOCK_BYTES,
        rdev=0,
        blocks=0,
        atime=0,
        atime_nsec=0,
        mtime=seconds,
        mtime_nsec=rest_ns,
        ctime=0,
        ctime_nsec=0,
    ).write(thread, address)
    thread.finish(0)
    return DONE_FREE


def _stat_in_kernel(thread: Thread, location: Location) -> HandlerResult:
    if not location.is_rewritten:
        return RUN_FREE
    path_index = 1 if thread.call_name == "newfstatat" else 0
    thread.run(*rewritten_arguments(thread, path_index, location))
    return DONE_FREE


@handles("stat", "lstat")
def _stat(machine: Machine, thread: Thread, path_at: int, address: int) -> HandlerResult:
    return _fstatat(
        machine, thread, AT_FDCWD, path_at, address, AT_SYMLINK_NOFOLLOW if thread.call_name == "lstat" else 0
    )


@handles("fstat")
def _fstat(machine: Machine, thread: Thread, descriptor: Int, address: int) -> HandlerResult:
    link = link_of(thread, descriptor)
    if link.startswith("/") and not link.startswith(("/dev/", "/proc/")) and not machine.files.is_private(link):
        return RUN_FREE
    status = os.stat(f"fd/{descriptor}", dir_fd=thread.process.directory)
    simulated = _simulated_status(machine, status, link)
    if link == machine.files.sdk_file:
        # The C++ SDK never flushes its assertions, but glibc does so after each line if the file is a terminal.
        simulated.mode = stat.S_IFCHR | stat.S_IMODE(simulated.mode)
        simulated.rdev = _TERMINAL_DEVICE
    simulated.write(thread, address)
    return 0


def _simulated_status(machine: Machine, status: os.stat_result, real: str) -> Stat:
    """Return a status without the values that depend on the real file system."""
    files = machine.files
    record = files.disk_of(real).record(status)
    is_directory = stat.S_ISDIR(status.st_mode)
    if is_directory:
        size = _BLOCK_BYTES
        links = min(status.st_nlink, 1)
    else:
        size = status.st_size
        links = status.st_nlink
    seconds, rest_ns = divmod(record.modified_ns, NS_PER_S)
    return Stat(
        dev=files.device_of(real),
        ino=record.number,
        nlink=links,
        mode=status.st_mode,
        uid=USER_ID,
        gid=USER_ID,
        rdev=status.st_rdev,
        size=size,
        blksize=_BLOCK_BYTES,
        blocks=aligned(size, _BLOCK_BYTES) // S_BLKSIZE,
        atime=seconds,
        atime_nsec=rest_ns,
        mtime=seconds,
        mtime_nsec=rest_ns,
        ctime=seconds,
        ctime_nsec=rest_ns,
    )


@handles("statfs", "fstatfs")
def _statfs(machine: Machine, thread: Thread, file: int, address: int) -> HandlerResult:
    if thread.call_name == "statfs":
        real_status(machine, locate_argument(machine, thread, AT_FDCWD, file).real)  # raises if the path is invalid
    else:
        link_of(thread, as_int(file))  # raises if the descriptor is not open
    _FILE_SYSTEM.write(thread, address)
    return 0


@handles("faccessat", "faccessat2")
def _faccessat(machine: Machine, thread: Thread, directory: Int, address: int, mode: Int, flags: Int) -> HandlerResult:
    follows = not (thread.call_name == "faccessat2" and flags & AT_SYMLINK_NOFOLLOW)
    location = locate_argument(machine, thread, directory, address, not follows)
    if not location.is_private and not location.is_rewritten and not mode & os.W_OK:
        return RUN_FREE
    rights = real_status(machine, location.real, follows=follows).st_mode >> _OWNER_SHIFT
    writable = tuple(f"{path.rstrip('/')}/" for path in (*DEVICES, *machine.start.template.writable))
    if mode & os.W_OK and not (
        location.is_private or location.project_path or f"{location.real}/".startswith(writable)
    ):
        return -errno.EACCES
    return 0 if rights & mode == mode else -errno.EACCES


@handles("access")
def _access(machine: Machine, thread: Thread, address: int, mode: Int) -> HandlerResult:
    return _faccessat(machine, thread, AT_FDCWD, address, mode, 0)


def _guest_link_target(machine: Machine, real: str) -> str:
    """Return a symlink's target, hiding the real paths and inode numbers in the links of `/proc`."""
    text = os.readlink(real)  # noqa: PTH115  # `Path` would normalise the target
    if not real.startswith("/proc/"):
        return text
    text = "pipe:[0]" if text in machine.streams else machine.files.guest_path(text)
    # Matches "pipe:[INODE]", "socket:[INODE]", and "DIRECTORY/#INODE (deleted)" for O_TMPFILE.
    if match := re.fullmatch(r"(pipe:\[|socket:\[|.*/#)\d+(\]| \(deleted\))", text):
        record = machine.files.disk_of(os.path.realpath(real)).record(os.stat(real))  # noqa: PTH116  # as above
        return f"{match[1]}{record.number}{match[2]}"
    return text


@handles("readlinkat")
def _readlinkat(
    machine: Machine, thread: Thread, directory: Int, path_at: int, address: int, size: Int
) -> HandlerResult:
    path = thread.read_text(path_at)
    location = machine.files.locate(thread, path, directory, Change.LINK)
    if not location.is_private and not location.is_rewritten:
        return RUN_FREE
    virtual_pid = thread.process.id
    target = str(virtual_pid) if path == "/proc/self" else _guest_link_target(machine, location.real)
    data = os.fsencode(target)[:size]
    thread.write(address, data)
    return len(data)


@handles("readlink")
def _readlink(machine: Machine, thread: Thread, path_at: int, address: int, size: Int) -> HandlerResult:
    return _readlinkat(machine, thread, AT_FDCWD, path_at, address, size)
