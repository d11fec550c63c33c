"""Handle the system calls that take a path, and those that inspect, map or sync a file.

A traced program (a *guest*) sees the host's installed files, combined with its machine's *private*
files, which live in a real directory elsewhere. The user's project directory is an *overlay*: a
file is copied to the private disk before its first change.

`FileSystem.locate` translates a guest path into a `Location`. If the real path differs, the handler
*rewrites* the argument to point at a copy of that path in the guest's scratch memory. Handlers also
report changes to the simulated disk, and replace inode numbers, times and listing order with
deterministic values. See `handler.py` for what handlers return.
"""

import errno
import os
import posixpath
import re
import stat
from contextlib import nullcontext
from pathlib import Path
from typing import Final

from simharness.processes.containment.capabilities import without_overrides
from simharness.processes.containment.system_calls import WRITE_FLAGS, PathArgument, need_of_open
from simharness.processes.containment.write_access import DEVICES, Change
from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import LONG, POINTER, Int, aligned, as_int, as_uint
from simharness.processes.tracer.abi.dirent import Dirent64, entry_type
from simharness.processes.tracer.abi.fcntl import AT_EMPTY_PATH, AT_FDCWD, AT_SYMLINK_FOLLOW, AT_SYMLINK_NOFOLLOW
from simharness.processes.tracer.abi.inotify import IN_DONT_FOLLOW
from simharness.processes.tracer.abi.limits import BINPRM_BUF_SIZE, NAME_MAX
from simharness.processes.tracer.abi.mman import MAP_ANONYMOUS, MAP_SHARED, MS_SYNC, PROT_WRITE
from simharness.processes.tracer.abi.native import NUMBER, SCRATCH_ADDRESS, Stat
from simharness.processes.tracer.abi.stat import S_BLKSIZE, UTIME_NOW, UTIME_OMIT, UtimBuf
from simharness.processes.tracer.abi.statfs import EXT4_SUPER_MAGIC, ST_VALID, StatFs
from simharness.processes.tracer.abi.time import Timespec
from simharness.processes.tracer.calls import processes
from simharness.processes.tracer.calls.action import DONE, DONE_FREE, RESTART, RUN, RUN_FREE
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.calls.identity import USER_ID, keep_user
from simharness.processes.tracer.file_system import CHANGING_CALLS, Location
from simharness.processes.tracer.instructions import SCRATCH_BYTES, after_loading
from simharness.processes.tracer.shared import bytecode
from simharness.processes.tracer.threads import Thread, Waiting
from simharness.processes.tracer.virtual_files import link_of

_CREATE_EXCLUSIVE: Final = os.O_CREAT | os.O_EXCL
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
_FLAGS_OF_CREAT: Final = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
_SLOT_BYTES: Final = SCRATCH_BYTES // 2
"""The scratch memory has two slots, because a call has at most two paths."""
_NAME_OFFSET: Final = Dirent64.offset("name")
_OWNER_SHIFT: Final = 6
"""Moves the owner's permissions in a mode to where R_OK, W_OK and X_OK are."""
_NS_PER_SECOND: Final = 1_000_000_000


def _store_path(thread: Thread, path: str, slot: int = 0) -> int:
    """Write a path to the guest's scratch memory, and return its address."""
    thread.write(SCRATCH_ADDRESS + slot * _SLOT_BYTES, os.fsencode(path) + b"\0")
    return SCRATCH_ADDRESS + slot * _SLOT_BYTES


def _symlink_policy(no_follow: int) -> Change:
    """Return the `Change` that tells `locate` whether to follow a symlink at the end of a path."""
    return Change.LINK if no_follow else Change.CONTENT


def _locate(thread: Thread, directory: int, address: int, no_follow: int = 0) -> Location:
    return thread.machine.files.locate(thread, thread.read_text(address), directory, _symlink_policy(no_follow))


def _real_status(thread: Thread, real: str, *, follows: bool = True) -> os.stat_result:
    """Stat a file for the guest. Permissions on private directories apply even if the tracer is root."""
    with without_overrides() if thread.machine.files.is_private(real) else nullcontext():
        return os.stat(real, follow_symlinks=follows)  # noqa: PTH116  # faster


def _rewritten_arguments(thread: Thread, index: int, location: Location) -> list[int]:
    """Return the current call's arguments, with the path at `index` rewritten if necessary."""
    arguments = thread.arguments
    if location.is_rewritten:
        arguments[index] = _store_path(thread, location.real)
    return arguments


def _rewritten_open_arguments(thread: Thread, location: Location) -> list[int]:
    return _rewritten_arguments(thread, 1 if thread.call_name == "openat" else 0, location)


# --- opening and changing --------------------------------------------------------------------------------------------


@handles("openat")
def _openat(thread: Thread, directory: Int, address: int, flags: Int) -> HandlerResult:
    files = thread.machine.files
    path = thread.read_text(address)
    no_follow = flags & os.O_NOFOLLOW != 0 or flags & _CREATE_EXCLUSIVE == _CREATE_EXCLUSIVE
    symlink_policy = _symlink_policy(no_follow)
    location = files.locate(thread, path, directory, symlink_policy)
    files.note_opened(location)
    if path.endswith(bytecode.SUFFIX) and not location.is_private and not flags & WRITE_FLAGS:
        return _open_bytecode(thread, location)
    # Opening a FIFO can block, so the shortcuts apply only while the machine has none.
    if not location.is_rewritten and not flags & WRITE_FLAGS and not files.has_fifos:
        return RUN if location.is_private else RUN_FREE

    is_new = False
    if flags & WRITE_FLAGS:
        location = files.copy_on_write(thread, location, symlink_policy)
        target = files.check_change(thread, path, location.real, symlink_policy, need_of_open(flags))
        is_missing = not os.path.lexists(target) and not target.startswith("/proc/")
        is_new = is_missing or flags & os.O_TMPFILE == os.O_TMPFILE
        if is_new or flags & os.O_TRUNC:
            files.before_path_call(thread, [target])
        elif not location.is_rewritten and not files.has_fifos:
            return RUN

    result = thread.attempt(*_rewritten_open_arguments(thread, location))
    if result is None:
        return RESTART if thread.has_signal() else _open_fifo(thread, location, flags & os.O_ACCMODE)
    if result >= 0 and files.opening_fifos:
        _wake_fifo_openers(thread, os.stat(f"fd/{result}", dir_fd=thread.process.directory), flags & os.O_ACCMODE)
    if result >= 0 and is_new:
        thread.machine.disk.note_created(f"/proc/{thread.tid}/fd/{result}", thread.machine.wall_ns())
        files.note_changed(posixpath.dirname(target))
    elif result >= 0 and flags & os.O_TRUNC:
        files.note_changed(target)
    return DONE


def _open_bytecode(thread: Thread, location: Location) -> HandlerResult:
    """Open an installed module's `.pyc` file, or its replacement if that file is not up to date."""
    if real := bytecode.replacement_for(location.real, thread.machine.files.bytecode):
        location = Location(real, is_rewritten=True, is_private=False)
    if not location.is_rewritten:
        return RUN_FREE
    thread.run(*_rewritten_open_arguments(thread, location))
    return DONE_FREE


def _open_fifo(thread: Thread, location: Location, mode: int) -> Waiting[int]:
    """Block in `open` until the other end of a FIFO is opened.

    The guest is not really waiting in the kernel, so the tracer holds this end open in its place.
    That lets the other side's `open` succeed.
    """
    if not location.is_private:
        raise NotSimulatedCallError("a named pipe of the real machine", errno.ENXIO)
    waiting = thread.machine.files.opening_fifos
    thread.rewind()
    # Opening a FIFO with O_RDWR never blocks, and keeps any other `open` from blocking.
    both_ends = os.open(location.real, os.O_RDWR)
    held_end = os.open(location.real, mode)
    os.close(both_ends)
    try:
        waiting[thread] = os.fstat(held_end).st_ino, mode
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


def _wake_fifo_openers(thread: Thread, status: os.stat_result, mode: int) -> None:
    """End the `_open_fifo` wait of each thread that is opening the opposite end of this file."""
    waiting = thread.machine.files.opening_fifos
    for waiter, (inode, waiter_mode) in list(waiting.items()):
        if inode == status.st_ino and waiter_mode != mode:
            del waiting[waiter]


@handles("open", "creat")
def _open(thread: Thread, address: int, flags: Int) -> HandlerResult:
    return _openat(thread, AT_FDCWD, address, flags if thread.call_name == "open" else _FLAGS_OF_CREAT)


def _prepare_changed_path(thread: Thread, argument: PathArgument, arguments: list[int], slot: int) -> str:
    """Check that the guest may change one of a call's paths, and return the real path.

    The path is rewritten in `arguments`. `slot` is 0 for the call's first path, and 1 for its
    second.
    """
    files = thread.machine.files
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
        arguments[argument.path] = _store_path(thread, location.real, slot)
    return files.check_change(thread, path, location.real, change, argument.need)


def _prepare_changed_paths(thread: Thread, arguments: list[int]) -> list[str]:
    paths = CHANGING_CALLS[thread.registers[NUMBER]].paths
    return [_prepare_changed_path(thread, argument, arguments, slot) for slot, argument in enumerate(paths)]


@handles(
    *("unlink", "unlinkat", "rmdir", "mkdir", "mkdirat", "mknod", "mknodat", "rename", "renameat", "renameat2"),
    *("link", "linkat", "symlink", "symlinkat", "truncate", "chmod", "fchmod", "fchmodat"),
)
def _change_paths(thread: Thread) -> HandlerResult:
    """Run a call that changes files by name, and keep the simulated disk and times up to date."""
    machine = thread.machine
    name = thread.call_name
    arguments = thread.arguments
    targets = _prepare_changed_paths(thread, arguments)
    if name.startswith("mknod"):
        mode_index = 2 if name == "mknodat" else 1
        kind = stat.S_IFMT(as_uint(arguments[mode_index]))
        if kind in {stat.S_IFCHR, stat.S_IFBLK}:
            raise failure(errno.EPERM)
        machine.disk.has_fifos |= kind == stat.S_IFIFO
    machine.disk.has_links |= name.startswith("symlink")
    machine.files.check_one_file_system(targets)
    # These files belong to the host, and the kernel would allow the change if we run as root.
    if "chmod" in name and targets[0] in {*DEVICES, *machine.streams}:
        raise failure(errno.EPERM)
    machine.files.before_path_call(thread, targets)
    if thread.run(*arguments) == 0 and "chmod" not in name:
        if name.startswith(("mk", "symlink")):
            machine.disk.note_created(targets[0], machine.wall_ns())
        for target in targets:
            machine.files.note_changed(target if name == "truncate" else posixpath.dirname(target))
    return DONE


def _status_of_changed(thread: Thread) -> os.stat_result:
    """Return the status of the file that the current call changes."""
    target = _prepare_changed_paths(thread, thread.arguments)[0]
    if thread.call_name == "fchown" or (thread.call_name == "utimensat" and not thread.arguments[1]):
        # These calls take a descriptor, whose file may have no path any more.
        return os.stat(f"fd/{as_int(thread.arguments[0])}", dir_fd=thread.process.directory)
    return _real_status(thread, target, follows=False)


@handles("chown", "lchown", "fchown", "fchownat")
def _chown(thread: Thread) -> HandlerResult:
    arguments = thread.arguments
    owner_index = 2 if thread.call_name == "fchownat" else 1
    _status_of_changed(thread)  # raises if the file is missing or may not be changed
    return keep_user(as_int(arguments[owner_index]), as_int(arguments[owner_index + 1]))


@handles("utime", "utimes", "futimesat", "utimensat")
def _set_times(thread: Thread) -> HandlerResult:
    """Set only the simulated time. The real time is used to detect changes from the disk image."""
    name = thread.call_name
    arguments = thread.arguments
    record = thread.machine.disk.record(_status_of_changed(thread))
    address = arguments[1 if name in {"utime", "utimes"} else 2]
    if not address:
        seconds = 0
        fraction = UTIME_NOW
    elif name == "utime":
        seconds = UtimBuf.read(thread, address).modtime
        fraction = 0
    else:
        # The older calls pass `struct timeval`, which has the same layout but counts microseconds.
        _accessed, modified = Timespec.read_array(thread, address, 2)
        seconds = modified.sec
        fraction = modified.nsec
    if fraction == UTIME_NOW:
        record.modified_ns = thread.machine.wall_ns()
    elif fraction != UTIME_OMIT:
        unit_ns = 1 if name == "utimensat" else 1_000
        record.modified_ns = seconds * _NS_PER_SECOND + fraction * unit_ns
    return 0


@handles("ftruncate", "fallocate", "fsync", "fdatasync")
def _change_open_file(thread: Thread, descriptor: Int) -> HandlerResult:
    return thread.machine.files.before_descriptor_call(thread, link_of(thread, descriptor))


@handles("sync", "syncfs", "msync")
def _sync(thread: Thread, _address: int, _length: int, flags: Int) -> HandlerResult:
    if thread.call_name == "msync" and not flags & MS_SYNC:  # without MS_SYNC it promises nothing
        return 0
    return thread.machine.files.before_descriptor_call(thread, str(thread.machine.disk.files))


@handles("mmap")
def _mmap(
    thread: Thread, _address: int, length: int, _rights: Int, flags: Int, descriptor: Int, offset: int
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
    return thread.machine.files.before_descriptor_call(thread, link_of(thread, descriptor))


@handles("mprotect")
def _mprotect(thread: Thread, address: int, length: int, rights: Int) -> HandlerResult:
    if rights & PROT_WRITE and thread.machine.files.has_shared_map:
        thread.machine.disk.calls.before_writable(thread.tid, address, address + length)
    return RUN_FREE


# --- programs and directories ----------------------------------------------------------------------------------------


@handles("execve")
def _execve(thread: Thread, path_at: int) -> HandlerResult:
    return _execute_path(thread, AT_FDCWD, thread.read_text(path_at), path_index=0)


@handles("execveat")
def _execveat(thread: Thread, directory: Int, path_at: int) -> HandlerResult:
    path = thread.read_text(path_at)
    if path:
        return _execute_path(thread, directory, path, path_index=1)
    # Without a path, the descriptor is the program itself.
    processes.execute(thread, posixpath.basename(link_of(thread, directory)), thread.arguments)
    return DONE


def _execute_path(thread: Thread, directory: int, path: str, path_index: int) -> HandlerResult:
    """Start the program at `path`, which is argument number `path_index` of the current call."""
    files = thread.machine.files
    location = files.locate(thread, path, directory)
    arguments = _rewritten_arguments(thread, path_index, location)
    interpreter = _read_shebang(location.real) if location.is_rewritten else []
    if interpreter:
        # The kernel would reveal the script's real path to the interpreter, so start the
        # interpreter directly. As in the kernel, the script's path replaces argv[0].
        arguments[path_index] = _store_path(thread, files.locate(thread, os.fsdecode(interpreter[0])).real)
        argv_index = path_index + 1
        rest_at = arguments[argv_index] + POINTER.size
        arguments[argv_index] = _store_argv(thread, [*interpreter, os.fsencode(path)], rest_at)
    processes.execute(thread, posixpath.basename(path), arguments)
    return DONE


def _read_shebang(real: str) -> list[bytes]:
    """Return an executable script's interpreter and its optional argument, or [] for other files."""
    status = Path(real).stat()
    if not (stat.S_ISREG(status.st_mode) and status.st_mode & stat.S_IXUSR):
        return []
    with Path(real).open("rb") as file:
        line = file.readline(BINPRM_BUF_SIZE)
    return line[2:].strip().split(None, 1) if line.startswith(b"#!") else []


def _store_argv(thread: Thread, prefix: list[bytes], rest_at: int) -> int:
    """Build an argv array in the second scratch slot, and return its address.

    The array holds `prefix`, followed by the entries of the guest's array at `rest_at`.
    """
    address = SCRATCH_ADDRESS + _SLOT_BYTES
    strings = b""
    pointers = b""
    for word in prefix:
        pointers += POINTER.pack(address + len(strings))
        strings += word + b"\0"
    while any(pointers[-POINTER.size :]):  # a null pointer ends the array
        pointers += thread.read(rest_at, POINTER.size)
        rest_at += POINTER.size
    if len(strings + pointers) > _SLOT_BYTES:
        raise NotSimulatedCallError("a script with very many arguments", errno.E2BIG)
    thread.write(address, strings + pointers)
    return address + len(strings)


@handles("chdir")
def _chdir(thread: Thread, path_at: int) -> HandlerResult:
    location = _locate(thread, AT_FDCWD, path_at)
    return thread.run(*_rewritten_arguments(thread, 0, location))


@handles("inotify_add_watch")
def _inotify_add_watch(thread: Thread, _descriptor: Int, path_at: int, mask: Int) -> HandlerResult:
    watched = _locate(thread, AT_FDCWD, path_at, mask & IN_DONT_FOLLOW)
    # Changes to an overlay file go to its private copy, so that is the file to watch.
    watched = thread.machine.files.copy_on_write(thread, watched, Change.LINK)
    return thread.run(*_rewritten_arguments(thread, 1, watched))


@handles("getcwd")
def _getcwd(thread: Thread, address: int, size: int) -> HandlerResult:
    real = thread.process.link("cwd")
    if real.endswith(" (deleted)"):
        raise failure(errno.ENOENT)
    # While a Python template preloads modules, it really stays on its own disk, so that any use of
    # a relative path is noticed.
    if thread.machine.python.imports.importing:
        real = thread.machine.start.template.working_directory
    path = os.fsencode(thread.machine.files.guest_path(real)) + b"\0"
    if len(path) > size:
        raise failure(errno.ERANGE)
    thread.write(address, path)
    return len(path)


@handles("getdents64")
def _list_directory(thread: Thread, descriptor: Int, address: int, size: Int) -> HandlerResult:
    """List a directory in sorted order, since the real order varies between file systems.

    The descriptor's offset holds a *cookie*, a number that identifies the last name returned. The
    next call continues after that name, even if entries were added or removed in between.
    """
    machine = thread.machine
    copy = thread.process.copy_descriptor(descriptor)
    try:
        link = link_of(thread, descriptor)
        offset = os.lseek(copy, 0, os.SEEK_CUR)
        is_private = machine.files.is_private(link)
        # Each host directory has its own cookie table, so that its contents cannot affect the
        # cookies of others. Private directories share a table, as they can be renamed mid-listing.
        cookies = machine.files.cookies.setdefault("" if is_private else link, {"": 0})
        last_name = list(cookies)[offset] if 0 < offset < len(cookies) else ""
        path = f"/proc/self/fd/{copy}"  # listing the descriptor itself would move its offset
        if is_private:
            entries = {name: name for name in sorted(os.listdir(path))}  # noqa: PTH208  # names
        else:
            if not last_name:
                machine.files.note_listed(link)
            entries = machine.files.overlay.entries(link, path) | machine.files.site_hooks_in(link)
        data = bytearray()
        for name in sorted([".", "..", *entries]):
            if name <= last_name:
                continue
            encoded = os.fsencode(name)
            length = aligned(_NAME_OFFSET + len(encoded) + 1, LONG.size)  # with the zero that ends the name
            if len(data) + length > size:
                if not data:  # an empty result would mean the end of the directory
                    raise failure(errno.EINVAL)
                break
            status = os.lstat(entries.get(name, name), dir_fd=copy)
            # Real inode numbers differ between machines. The C library would skip an entry with the number 0.
            number = machine.disk.record(status).number if is_private else 1
            offset = cookies.setdefault(name, len(cookies))
            entry = Dirent64(ino=number, off=offset, reclen=length, type=entry_type(status.st_mode), name=encoded)
            data += bytes(entry)[:length].ljust(length, b"\0")
        os.lseek(copy, offset, os.SEEK_SET)
    finally:
        os.close(copy)
    thread.write(address, bytes(data))
    thread.finish(len(data))
    return DONE if is_private else DONE_FREE


# --- describing ------------------------------------------------------------------------------------------------------


@handles("newfstatat")
def _fstatat(thread: Thread, directory: Int, path_at: int, address: int, flags: Int) -> HandlerResult:
    path = thread.read_text(path_at) if path_at else ""
    if not path and flags & AT_EMPTY_PATH and directory != AT_FDCWD:
        return _fstat(thread, directory, address)
    if not path and flags & AT_EMPTY_PATH:
        path = "."
    no_follow = flags & AT_SYMLINK_NOFOLLOW
    location = thread.machine.files.locate(thread, path, directory, _symlink_policy(no_follow))
    if not location.is_private and (location.project_path or not location.is_rewritten):
        return _stat_host_file(thread, location, address, follows=not no_follow)
    status = _real_status(thread, location.real, follows=not no_follow)
    simulated = _simulated_status(thread, status)
    if stat.S_ISLNK(status.st_mode):  # its size is the length of its target
        simulated.size = len(os.fsencode(_guest_link_target(thread, location.real)))
    simulated.write(thread, address)
    return 0


def _stat_host_file(thread: Thread, location: Location, address: int, *, follows: bool) -> HandlerResult:
    """Stat a host file. A directory that the guest has not changed reports the time 0.

    The real time changes whenever a tool creates a cache there. Python would then list the
    directory again, which would shift the addresses of objects allocated later.
    """
    path = location.real
    overlay = thread.machine.files.overlay
    try:
        status = os.stat(path, follow_symlinks=follows)  # noqa: PTH116  # faster
    except OSError:
        return _stat_in_kernel(thread, location)
    if not stat.S_ISDIR(status.st_mode) or f"{path}/".startswith(("/proc/", *thread.machine.start.template.writable)):
        return _stat_in_kernel(thread, location)
    mode = status.st_mode
    modified_ns = 0
    if overlay.is_merged(location.project_path):
        private_path = overlay.on_disk(location.project_path)
        mode = os.lstat(private_path).st_mode
        modified_ns = thread.machine.disk.modified_ns(private_path)
    seconds, rest_ns = divmod(modified_ns, _NS_PER_SECOND)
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
    thread.run(*_rewritten_arguments(thread, path_index, location))
    return DONE_FREE


@handles("stat", "lstat")
def _stat(thread: Thread, path_at: int, address: int) -> HandlerResult:
    return _fstatat(thread, AT_FDCWD, path_at, address, AT_SYMLINK_NOFOLLOW if thread.call_name == "lstat" else 0)


@handles("fstat")
def _fstat(thread: Thread, descriptor: Int, address: int) -> HandlerResult:
    link = link_of(thread, descriptor)
    if link.startswith("/") and not link.startswith(("/dev/", "/proc/")) and not thread.machine.files.is_private(link):
        return RUN_FREE
    _simulated_status(thread, os.stat(f"fd/{descriptor}", dir_fd=thread.process.directory)).write(thread, address)
    return 0


def _simulated_status(thread: Thread, status: os.stat_result) -> Stat:
    """Return a status without the values that depend on the real file system."""
    record = thread.machine.disk.record(status)
    is_directory = stat.S_ISDIR(status.st_mode)
    if is_directory:
        size = _BLOCK_BYTES
        links = min(status.st_nlink, 1)
    else:
        size = status.st_size
        links = status.st_nlink
    seconds, rest_ns = divmod(record.modified_ns, _NS_PER_SECOND)
    return Stat(
        dev=1,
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
def _statfs(thread: Thread, file: int, address: int) -> HandlerResult:
    if thread.call_name == "statfs":
        _real_status(thread, _locate(thread, AT_FDCWD, file).real)  # raises if the path is invalid
    else:
        link_of(thread, as_int(file))  # raises if the descriptor is not open
    _FILE_SYSTEM.write(thread, address)
    return 0


@handles("faccessat", "faccessat2")
def _faccessat(thread: Thread, directory: Int, address: int, mode: Int, flags: Int) -> HandlerResult:
    follows = not (thread.call_name == "faccessat2" and flags & AT_SYMLINK_NOFOLLOW)
    location = _locate(thread, directory, address, not follows)
    if not location.is_private and not location.is_rewritten and not mode & os.W_OK:
        return RUN_FREE
    rights = _real_status(thread, location.real, follows=follows).st_mode >> _OWNER_SHIFT
    writable = (*DEVICES, *thread.machine.start.template.writable)
    if mode & os.W_OK and not (location.is_private or location.project_path or location.real.startswith(writable)):
        return -errno.EACCES
    return 0 if rights & mode == mode else -errno.EACCES


@handles("access")
def _access(thread: Thread, address: int, mode: Int) -> HandlerResult:
    return _faccessat(thread, AT_FDCWD, address, mode, 0)


def _guest_link_target(thread: Thread, real: str) -> str:
    """Return a symlink's target, hiding the real paths and inode numbers in the links of `/proc`."""
    machine = thread.machine
    text = os.readlink(real)  # noqa: PTH115  # `Path` would normalise the target
    if not real.startswith("/proc/"):
        return text
    text = "pipe:[0]" if text in machine.streams else machine.files.guest_path(text)
    # Matches "pipe:[INODE]", "socket:[INODE]", and "DIRECTORY/#INODE (deleted)" for O_TMPFILE.
    if match := re.fullmatch(r"(pipe:\[|socket:\[|.*/#)\d+(\]| \(deleted\))", text):
        return f"{match[1]}{machine.disk.record(os.stat(real)).number}{match[2]}"  # noqa: PTH116  # as above
    return text


@handles("readlinkat")
def _readlinkat(thread: Thread, directory: Int, path_at: int, address: int, size: Int) -> HandlerResult:
    machine = thread.machine
    path = thread.read_text(path_at)
    location = machine.files.locate(thread, path, directory, Change.LINK)
    if not location.is_private and not location.is_rewritten:
        return RUN_FREE
    virtual_pid = machine.processes.virtual_id(thread.process.pid)
    target = str(virtual_pid) if path == "/proc/self" else _guest_link_target(thread, location.real)
    data = os.fsencode(target)[:size]
    thread.write(address, data)
    return len(data)


@handles("readlink")
def _readlink(thread: Thread, path_at: int, address: int, size: Int) -> HandlerResult:
    return _readlinkat(thread, AT_FDCWD, path_at, address, size)
