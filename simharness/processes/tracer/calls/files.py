"""Handle the system calls that open, change, map or sync a file.

A traced program (a *guest*) sees the host's installed files, combined with its machine's *private*
files, which live in a real directory elsewhere. The user's project directory is an *overlay*: a
file is copied to the private disk before its first change.

`FileSystem.locate` translates a guest path into a `Location`. If the real path differs, the handler
*rewrites* the argument to point at a copy of that path in the guest's scratch memory.

A handler that changes a file calls these methods of `FileSystem`, in order:

1. `copy_on_write` moves a project file to the private disk.
2. `check_change` raises if the change is forbidden, or would reach the host's files.
3. `before_path_call` lets the simulated disk log the change or inject a fault.
4. Once the kernel has run the call, `note_changed` sets the simulated modification time.

For an open file, `before_descriptor_call` does all that is needed. `handler.py` explains what
handlers return.
"""

import ctypes
import errno
import os
import posixpath
import stat
from contextlib import suppress
from typing import Final

from simharness.processes.containment.system_calls import WRITE_FLAGS, PathArgument, need_of_open
from simharness.processes.containment.write_access import DEVICES, Change
from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import Int, as_int, as_uint
from simharness.processes.tracer.abi.fcntl import AT_FDCWD, AT_SYMLINK_FOLLOW, AT_SYMLINK_NOFOLLOW
from simharness.processes.tracer.abi.mman import MAP_ANONYMOUS, MAP_SHARED, MS_SYNC, PROT_WRITE
from simharness.processes.tracer.abi.native import NUMBER
from simharness.processes.tracer.abi.stat import UTIME_NOW, UTIME_OMIT, UtimBuf
from simharness.processes.tracer.abi.time import Timespec
from simharness.processes.tracer.call_results import DONE, DONE_FREE, RESTART, RUN, RUN_FREE, NotSimulatedCallError
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.calls.identity import keep_user
from simharness.processes.tracer.calls.path_arguments import (
    policy_for_symlink,
    real_status,
    rewritten_arguments,
    store_path,
)
from simharness.processes.tracer.file_system import CHANGING_CALLS, FifoEnd, Location
from simharness.processes.tracer.instructions import after_loading
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared import bytecode
from simharness.processes.tracer.threads import HandlerResult, Thread, Waiting
from simharness.processes.tracer.virtual_files import link_of
from simharness.support.units import NS_PER_S

_CREATE_EXCLUSIVE: Final = os.O_CREAT | os.O_EXCL
_FLAGS_OF_CREAT: Final = os.O_WRONLY | os.O_CREAT | os.O_TRUNC


def _rewritten_open_arguments(thread: Thread, location: Location) -> list[int]:
    return rewritten_arguments(thread, 1 if thread.call_name == "openat" else 0, location)


@handles("openat")
def _openat(machine: Machine, thread: Thread, directory: Int, address: int, flags: Int) -> HandlerResult:
    files = machine.files
    path = thread.read_text(address)
    no_follow = flags & os.O_NOFOLLOW != 0 or flags & _CREATE_EXCLUSIVE == _CREATE_EXCLUSIVE
    symlink_policy = policy_for_symlink(no_follow)
    location = files.locate(thread, path, directory, symlink_policy)
    files.note_opened(location)
    if path.endswith(".pyc") and not location.is_private and not flags & WRITE_FLAGS:
        return _open_bytecode(machine, thread, location)
    # Opening a FIFO can block, so the shortcuts apply only while the machine has none.
    if not location.is_rewritten and not flags & WRITE_FLAGS and not machine.disk.has_fifos:
        return RUN if location.is_private else RUN_FREE

    is_new = False
    if flags & WRITE_FLAGS:
        location = files.copy_on_write(thread, location, symlink_policy)
        target = files.check_change(thread, path, location.real, symlink_policy, need_of_open(flags))
        is_missing = not os.path.lexists(target) and not target.startswith("/proc/")
        is_new = is_missing or flags & os.O_TMPFILE == os.O_TMPFILE
        if is_new or flags & os.O_TRUNC:
            files.before_path_call(thread, [target])
        elif not location.is_rewritten and not machine.disk.has_fifos:
            return RUN

    result = thread.attempt(*_rewritten_open_arguments(thread, location))
    if result is None:
        return RESTART if thread.has_signal() else _open_fifo(machine, thread, location, flags & os.O_ACCMODE)
    if result >= 0 and files.opening_fifos:
        _wake_fifo_openers(machine, os.stat(f"fd/{result}", dir_fd=thread.process.directory), flags & os.O_ACCMODE)
    if result >= 0 and is_new:
        files.disk_of(target).note_created(f"/proc/{thread.tid}/fd/{result}", thread.scheduler.wall_ns())
        files.note_changed(posixpath.dirname(target))
    elif result >= 0 and flags & os.O_TRUNC:
        files.note_changed(target)
    return DONE


def _open_bytecode(machine: Machine, thread: Thread, location: Location) -> HandlerResult:
    """Open a `.pyc` file of the host, or its replacement if that file is not up to date."""
    if real := bytecode.replacement_for(location.real, machine.files.bytecode):
        location = Location(real, is_rewritten=True, is_private=False)
    if not location.is_rewritten:
        return RUN_FREE
    thread.run(*_rewritten_open_arguments(thread, location))
    return DONE_FREE


def _open_fifo(machine: Machine, thread: Thread, location: Location, mode: int) -> Waiting[int]:
    """Block in `open` until the other end of a FIFO is opened.

    The guest is not really waiting in the kernel, so the tracer holds this end open in its place.
    That lets the other side's `open` succeed.
    """
    if not location.is_private:
        raise NotSimulatedCallError("a named pipe of the real machine", errno.ENXIO)
    waiting = machine.files.opening_fifos
    thread.rewind()
    # Opening a FIFO with O_RDWR never blocks, and keeps any other `open` from blocking.
    both_ends = os.open(location.real, os.O_RDWR)
    held_end = os.open(location.real, mode)
    os.close(both_ends)
    try:
        waiting[thread] = FifoEnd(os.fstat(held_end).st_ino, mode)
        yield from thread.suspend(None, lambda: thread not in waiting)
        # The other end may have been closed again by now, and the guest's call must not block.
        both_ends = os.open(f"/proc/self/fd/{held_end}", os.O_RDWR)
        try:
            return thread.run(*_rewritten_open_arguments(thread, location))
        finally:
            os.close(both_ends)
    finally:
        waiting.pop(thread, None)
        os.close(held_end)


def _wake_fifo_openers(machine: Machine, status: os.stat_result, mode: int) -> None:
    """End the `_open_fifo` wait of each thread that is opening the opposite end of this file."""
    waiting = machine.files.opening_fifos
    for waiter, (inode, waiter_mode) in list(waiting.items()):
        if inode == status.st_ino and waiter_mode != mode:
            del waiting[waiter]


@handles("open", "creat")
def _open(machine: Machine, thread: Thread, address: int, flags: Int) -> HandlerResult:
    return _openat(machine, thread, AT_FDCWD, address, flags if thread.call_name == "open" else _FLAGS_OF_CREAT)


def _prepare_changed_path(
    machine: Machine, thread: Thread, argument: PathArgument, arguments: list[int], slot: int
) -> str:
    """Check that the guest may change one of a call's paths, and return the real path.

    The path is rewritten in `arguments`. `slot` is 0 for the call's first path, and 1 for its
    second.
    """
    files = machine.files
    directory = AT_FDCWD if argument.directory is None else as_int(arguments[argument.directory])
    path = ""
    if argument.path is not None and arguments[argument.path]:
        path = thread.read_text(arguments[argument.path])
    if not path and directory != AT_FDCWD:
        # Without a path, the call acts on the descriptor itself, as `fchmod` does.
        return files.check_change(thread, "", f"/proc/{thread.tid}/fd/{directory}", Change.CONTENT, argument.need)
    no_follow = argument.flags is not None and arguments[argument.flags] & AT_SYMLINK_NOFOLLOW
    if thread.call_name.startswith("link") and slot == 0:
        # Unlike other calls, `linkat` follows a symlink only on request, and `link` never does.
        *_, flags, _ = arguments
        no_follow = thread.call_name == "link" or not flags & AT_SYMLINK_FOLLOW
    change = Change.LINK if no_follow else argument.change
    location = files.copy_on_write(thread, files.locate(thread, path, directory, change), change)
    if location.is_rewritten and argument.path is not None:
        arguments[argument.path] = store_path(thread, location.real, slot)
    return files.check_change(thread, path, location.real, change, argument.need)


def _prepare_changed_paths(machine: Machine, thread: Thread, arguments: list[int]) -> list[str]:
    paths = CHANGING_CALLS[thread.registers[NUMBER]].paths
    return [_prepare_changed_path(machine, thread, argument, arguments, slot) for slot, argument in enumerate(paths)]


@handles(
    *("unlink", "unlinkat", "rmdir", "mkdir", "mkdirat", "mknod", "mknodat", "rename", "renameat", "renameat2"),
    *("link", "linkat", "symlink", "symlinkat", "truncate", "chmod", "fchmod", "fchmodat"),
)
def _change_paths(machine: Machine, thread: Thread) -> HandlerResult:
    """Run a call that changes files by name, and keep the simulated disk and times up to date."""
    name = thread.call_name
    arguments = thread.arguments
    targets = _prepare_changed_paths(machine, thread, arguments)
    disk = machine.files.disk_of(targets[0])
    if name.startswith("mknod"):
        mode_index = 2 if name == "mknodat" else 1
        kind = stat.S_IFMT(as_uint(arguments[mode_index]))
        if kind in {stat.S_IFCHR, stat.S_IFBLK}:
            raise failure(errno.EPERM)
        if kind in {stat.S_IFIFO, stat.S_IFSOCK}:
            machine.files.refuse_on_volume(targets[0], "a named pipe or socket")
        disk.has_fifos |= kind == stat.S_IFIFO
    disk.has_links |= name.startswith("symlink")
    if machine.volumes and name.startswith(("unlink", "rmdir", "rename")):
        machine.volumes.check_not_mount_point([machine.files.guest_path(target) for target in targets])
    if name.startswith("mkdir") and machine.files.volume_of(targets[0]) and os.path.lexists(targets[0]):
        raise failure(errno.EEXIST)  # this changes nothing, so even `setup` may try it
    machine.files.check_one_file_system(targets)
    # These files belong to the host, and the kernel would allow the change if we run as root.
    if "chmod" in name and targets[0] in {*DEVICES, *machine.streams}:
        # After an error, the C++ SDK would discard all its assertions.
        return 0 if targets[0] == machine.files.sdk_file else -errno.EPERM
    machine.files.before_path_call(thread, targets)
    if thread.run(*arguments) == 0 and "chmod" not in name:
        if name.startswith(("mk", "symlink")):
            disk.note_created(targets[0], machine.scheduler.wall_ns())
        for target in targets:
            machine.files.note_changed(target if name == "truncate" else posixpath.dirname(target))
    return DONE


def _status_of_changed(machine: Machine, thread: Thread, target: str) -> os.stat_result:
    """Return the status of the file that the current call changes, whose real path is `target`."""
    if thread.call_name == "fchown" or (thread.call_name == "utimensat" and not thread.arguments[1]):
        # These calls take a descriptor, whose file may have no path any more.
        return os.stat(f"fd/{as_int(thread.arguments[0])}", dir_fd=thread.process.directory)
    return real_status(machine, target, follows=False)


@handles("chown", "lchown", "fchown", "fchownat")
def _chown(machine: Machine, thread: Thread) -> HandlerResult:
    arguments = thread.arguments
    owner_index = 2 if thread.call_name == "fchownat" else 1
    target = _prepare_changed_paths(machine, thread, thread.arguments)[0]
    _status_of_changed(machine, thread, target)  # raises if the file is missing or may not be changed
    return keep_user(as_int(arguments[owner_index]), as_int(arguments[owner_index + 1]))


@handles("utime", "utimes", "futimesat", "utimensat")
def _set_times(machine: Machine, thread: Thread) -> HandlerResult:
    """Set only the simulated time. The real time is used to detect changes from the disk image."""
    name = thread.call_name
    arguments = thread.arguments
    target = _prepare_changed_paths(machine, thread, thread.arguments)[0]
    status = _status_of_changed(machine, thread, target)
    record = machine.files.disk_of(target).record(status)
    omits_access = False
    address = arguments[1 if name in {"utime", "utimes"} else 2]
    if not address:
        seconds = 0
        fraction = UTIME_NOW
    elif name == "utime":
        seconds = UtimBuf.read(thread, address).modtime
        fraction = 0
    else:
        # The older calls pass `struct timeval`, which has the same layout but counts microseconds.
        accessed, modified = Timespec.read_array(thread, address, 2)
        omits_access = accessed.nsec == UTIME_OMIT
        seconds = modified.sec
        fraction = modified.nsec
    if fraction == UTIME_NOW:
        record.modified_ns = thread.scheduler.wall_ns()
    elif fraction != UTIME_OMIT:
        unit_ns = 1 if name == "utimensat" else 1_000
        record.modified_ns = seconds * NS_PER_S + fraction * unit_ns
    if target not in DEVICES:
        _notify_watchers(target, status, omits_access=omits_access, omits_modified=fraction == UTIME_OMIT)
    return 0


def _notify_watchers(target: str, status: os.stat_result, *, omits_access: bool, omits_modified: bool) -> None:
    """Give a real file the times that it already has, so that Linux sends the inotify event of the guest's call."""
    times: list[int] = []
    for is_omitted, time_ns in ((omits_access, status.st_atime_ns), (omits_modified, status.st_mtime_ns)):
        times += (0, UTIME_OMIT) if is_omitted else divmod(time_ns, NS_PER_S)
    buffer = (ctypes.c_long * len(times))(*times)
    path = ctypes.create_string_buffer(os.fsencode(target))
    with suppress(OSError):  # the file of a descriptor may have been deleted
        if os.path.samestat(os.lstat(target), status):
            system_call("utimensat", AT_FDCWD, ctypes.addressof(path), ctypes.addressof(buffer), AT_SYMLINK_NOFOLLOW)


@handles("ftruncate", "fallocate", "fsync", "fdatasync")
def _change_open_file(machine: Machine, thread: Thread, descriptor: Int) -> HandlerResult:
    return machine.files.before_descriptor_call(thread, link_of(thread, descriptor))


@handles("sync", "syncfs", "msync")
def _sync(machine: Machine, thread: Thread, _address: int, _length: int, flags: Int) -> HandlerResult:
    if thread.call_name == "msync" and not flags & MS_SYNC:  # without MS_SYNC it promises nothing
        return 0
    return machine.files.before_descriptor_call(thread, str(machine.disk.files))


@handles("mmap")
def _mmap(
    machine: Machine, thread: Thread, _address: int, length: int, _rights: Int, flags: Int, descriptor: Int, offset: int
) -> HandlerResult:
    if not flags & MAP_SHARED:
        # A private mapping reaches the tracer only if it is executable, as when a library loads.
        if flags & MAP_ANONYMOUS:
            return RUN_FREE
        address = thread.run()
        if address > 0:
            after_loading(thread, link_of(thread, descriptor), address, range(offset, offset + length))
        return DONE_FREE
    thread.process.shared_maps = None
    if flags & MAP_ANONYMOUS:
        return RUN
    files = machine.files
    link = link_of(thread, descriptor)
    # Look at the descriptor rather than the rights, which `mprotect` could extend. Its link in
    # `/proc` has the write permission if it is open for writing.
    if files.volume_of(link) and os.lstat(f"fd/{descriptor}", dir_fd=thread.process.directory).st_mode & stat.S_IWUSR:
        files.refuse_on_volume(link, "a shared memory map of a writable file")
    return files.before_descriptor_call(thread, link)


@handles("mprotect")
def _mprotect(machine: Machine, thread: Thread, address: int, length: int, rights: Int) -> HandlerResult:
    if rights & PROT_WRITE and machine.files.has_shared_map:
        machine.disk.calls.before_writable(thread.tid, address, address + length)
    return RUN_FREE
