"""The calls that take a path, and those that describe or sync a file."""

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

_EXCLUSIVE: Final = os.O_CREAT | os.O_EXCL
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
"""An ext4 of 100 GiB, half of it free."""
_FLAGS_OF_CREAT: Final = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
_SLOT_BYTES: Final = SCRATCH_BYTES // 2
"""The scratch memory has two slots, because a call has at most two paths."""
_NAME_AT: Final = Dirent64.offset("name")
_OWNER_SHIFT: Final = 6
"""Moves the owner's permissions in a mode to where R_OK, W_OK and X_OK are."""


def _stored(thread: Thread, path: str, slot: int = 0) -> int:
    """Put a path into the guest's memory, and return its address."""
    thread.write(SCRATCH_ADDRESS + slot * _SLOT_BYTES, os.fsencode(path) + b"\0")
    return SCRATCH_ADDRESS + slot * _SLOT_BYTES


def _last(no_follow: int) -> Change:
    return Change.LINK if no_follow else Change.CONTENT


def _locate(thread: Thread, directory: int, address: int, no_follow: int = 0) -> Location:
    return thread.machine.files.locate(thread, thread.read_text(address), directory, _last(no_follow))


def _status(thread: Thread, real: str, *, follows: bool = True) -> os.stat_result:
    """Return the real status of a file. Like the guest, the tracer must be allowed to pass its private directories."""
    with without_overrides() if thread.machine.files.is_private(real) else nullcontext():
        return os.stat(real, follow_symlinks=follows)  # noqa: PTH116  # faster


def _arguments_for(thread: Thread, index: int, location: Location) -> list[int]:
    arguments = thread.arguments
    if location.is_rewritten:
        arguments[index] = _stored(thread, location.real)
    return arguments


def _arguments_of_open(thread: Thread, location: Location) -> list[int]:
    return _arguments_for(thread, 1 if thread.call_name == "openat" else 0, location)


# --- opening and changing --------------------------------------------------------------------------------------------


@handles("openat")
def _openat(thread: Thread, directory: Int, address: int, flags: Int) -> HandlerResult:
    files, path = thread.machine.files, thread.read_text(address)
    last = _last(flags & os.O_NOFOLLOW or flags & _EXCLUSIVE == _EXCLUSIVE)
    location = files.locate(thread, path, directory, last)
    files.note_opened(location)
    if path.endswith(bytecode.SUFFIX) and not location.is_private and not flags & WRITE_FLAGS:
        return _open_bytecode(thread, location)
    if not location.is_rewritten and not flags & WRITE_FLAGS and not files.has_fifos:
        return RUN if location.is_private else RUN_FREE
    is_new = False
    if flags & WRITE_FLAGS:
        location = files.copy_on_write(thread, location, last)
        target = files.check_change(thread, path, location.real, last, need_of_open(flags))
        is_new = (
            not os.path.lexists(target) and not target.startswith("/proc/")
        ) or flags & os.O_TMPFILE == os.O_TMPFILE
        if is_new or flags & os.O_TRUNC:
            files.before_path_call(thread, [target])
        elif not location.is_rewritten and not files.has_fifos:
            return RUN
    result = thread.attempt(*_arguments_of_open(thread, location))
    if result is None:
        return RESTART if thread.has_signal() else _open_fifo(thread, location, flags & os.O_ACCMODE)
    if result >= 0 and files.opening_fifos:
        _release_other_ends(thread, os.stat(f"fd/{result}", dir_fd=thread.process.directory), flags & os.O_ACCMODE)
    if result >= 0 and is_new:
        thread.machine.disk.note_created(f"/proc/{thread.tid}/fd/{result}", thread.machine.wall_ns())
        files.note_changed(posixpath.dirname(target))
    elif result >= 0 and flags & os.O_TRUNC:
        files.note_changed(target)
    return DONE


def _open_bytecode(thread: Thread, location: Location) -> HandlerResult:
    """Open the bytecode of an installed module. If its cache is up to date, the call needs no second stop."""
    if real := bytecode.replacement_for(location.real, thread.machine.files.bytecode):
        location = Location(real, is_rewritten=True, is_private=False)
    if not location.is_rewritten:
        return RUN_FREE
    thread.run(*_arguments_of_open(thread, location))
    return DONE_FREE


def _open_fifo(thread: Thread, location: Location, mode: int) -> Waiting[int]:
    """Wait for the other end of a named pipe. Meanwhile the tracer holds this end, so that the other can be opened."""
    if not location.is_private:
        raise NotSimulatedCallError("a named pipe of the real machine", errno.ENXIO)
    waiting = thread.machine.files.opening_fifos
    thread.rewind()
    both = os.open(location.real, os.O_RDWR)  # this never blocks, and with it neither end does
    held = os.open(location.real, mode)
    os.close(both)
    try:
        waiting[thread] = os.fstat(held).st_ino, mode
        yield from thread.suspend(None, lambda: thread not in waiting)
        both = os.open(f"/proc/self/fd/{held}", os.O_RDWR)  # the other end may be closed again
        try:
            return thread.run(*_arguments_of_open(thread, location))
        finally:
            os.close(both)
    finally:
        waiting.pop(thread, None)
        os.close(held)


def _release_other_ends(thread: Thread, status: os.stat_result, mode: int) -> None:
    waiting = thread.machine.files.opening_fifos
    for other in [other for other, (inode, its_mode) in waiting.items() if inode == status.st_ino and its_mode != mode]:
        del waiting[other]


@handles("open", "creat")
def _open(thread: Thread, address: int, flags: Int) -> HandlerResult:
    return _openat(thread, AT_FDCWD, address, flags if thread.call_name == "open" else _FLAGS_OF_CREAT)


def _changed_file(thread: Thread, argument: PathArgument, arguments: list[int], slot: int) -> str:
    """Check one path of a call that changes files, and rewrite it in `arguments`. Return the real path of the file."""
    files = thread.machine.files
    directory = AT_FDCWD if argument.directory is None else as_int(arguments[argument.directory])
    path = thread.read_text(arguments[argument.path]) if argument.path is not None and arguments[argument.path] else ""
    if not path and directory != AT_FDCWD:
        return files.check_change(thread, "", f"/proc/{thread.tid}/fd/{directory}", Change.CONTENT, argument.need)
    is_link = argument.flags is not None and arguments[argument.flags] & AT_SYMLINK_NOFOLLOW
    if thread.call_name.startswith("link") and not slot:
        *_, flags, _ = arguments
        is_link = thread.call_name == "link" or not flags & AT_SYMLINK_FOLLOW
    change = Change.LINK if is_link else argument.change
    location = files.copy_on_write(thread, files.locate(thread, path, directory, change), change)
    if location.is_rewritten and argument.path is not None:
        arguments[argument.path] = _stored(thread, location.real, slot)
    return files.check_change(thread, path, location.real, change, argument.need)


def _changed_files(thread: Thread, arguments: list[int]) -> list[str]:
    paths = CHANGING_CALLS[thread.registers[NUMBER]].paths
    return [_changed_file(thread, argument, arguments, slot) for slot, argument in enumerate(paths)]


@handles(
    *("unlink", "unlinkat", "rmdir", "mkdir", "mkdirat", "mknod", "mknodat", "rename", "renameat", "renameat2"),
    *("link", "linkat", "symlink", "symlinkat", "truncate", "chmod", "fchmod", "fchmodat"),
)
def _change(thread: Thread) -> HandlerResult:
    machine, name, arguments = thread.machine, thread.call_name, thread.arguments
    targets = _changed_files(thread, arguments)
    if name.startswith("mknod"):
        kind = stat.S_IFMT(as_uint(arguments[2 if name == "mknodat" else 1]))
        if kind in {stat.S_IFCHR, stat.S_IFBLK}:
            raise failure(errno.EPERM)
        machine.disk.has_fifos |= kind == stat.S_IFIFO
    machine.disk.has_links |= name.startswith("symlink")
    machine.files.check_one_file_system(targets)
    if "chmod" in name and targets[0] in {*DEVICES, *machine.streams}:  # root could, and they are not the machine's
        raise failure(errno.EPERM)
    machine.files.before_path_call(thread, targets)
    if thread.run(*arguments) == 0 and "chmod" not in name:
        if name.startswith(("mk", "symlink")):
            machine.disk.note_created(targets[0], machine.wall_ns())
        for target in targets:
            machine.files.note_changed(target if name == "truncate" else posixpath.dirname(target))
    return DONE


def _status_of_changed(thread: Thread) -> os.stat_result:
    """Return the status of the file that the current call changes. An open one may have no name."""
    target = _changed_files(thread, thread.arguments)[0]
    if thread.call_name == "fchown" or (thread.call_name == "utimensat" and not thread.arguments[1]):
        return os.stat(f"fd/{as_int(thread.arguments[0])}", dir_fd=thread.process.directory)
    return _status(thread, target, follows=False)


@handles("chown", "lchown", "fchown", "fchownat")
def _chown(thread: Thread) -> HandlerResult:
    arguments, first = thread.arguments, 1 + (thread.call_name == "fchownat")
    _status_of_changed(thread)
    return keep_user(as_int(arguments[first]), as_int(arguments[first + 1]))


@handles("utime", "utimes", "futimesat", "utimensat")
def _set_times(thread: Thread) -> HandlerResult:
    """Only the record changes. The real time of a file shows whether it differs from the image."""
    name, arguments = thread.call_name, thread.arguments
    record = thread.machine.disk.record(_status_of_changed(thread))
    address = arguments[1 if name in {"utime", "utimes"} else 2]
    if not address:
        seconds, rest = 0, UTIME_NOW
    elif name == "utime":
        seconds, rest = UtimBuf.read(thread, address).modtime, 0
    else:
        _accessed, modified = Timespec.read_array(thread, address, 2)  # the older calls have microseconds there
        seconds, rest = modified.sec, modified.nsec
    if rest == UTIME_NOW:
        record.modified_ns = thread.machine.wall_ns()
    elif rest != UTIME_OMIT:
        record.modified_ns = seconds * 1_000_000_000 + rest * (1 if name == "utimensat" else 1_000)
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
def _map(
    thread: Thread, _address: int, length: int, _rights: Int, flags: Int, descriptor: Int, offset: int
) -> HandlerResult:
    if not flags & MAP_SHARED:  # then it stops only for code
        if not flags & MAP_ANONYMOUS and (address := thread.run()) > 0:
            after_loading(thread, link_of(thread, descriptor), address, range(offset, offset + length))
        return RUN_FREE if flags & MAP_ANONYMOUS else DONE_FREE
    thread.process.shared_maps = None
    if flags & MAP_ANONYMOUS:
        return RUN
    return thread.machine.files.before_descriptor_call(thread, link_of(thread, descriptor))


@handles("mprotect")
def _protect(thread: Thread, address: int, length: int, rights: Int) -> HandlerResult:
    if rights & PROT_WRITE and thread.machine.files.has_shared_map:
        thread.machine.disk.calls.before_writable(thread.tid, address, address + length)
    return RUN_FREE


# --- programs and directories ----------------------------------------------------------------------------------------


@handles("execve", "execveat")
def _execute(thread: Thread, first: int, second: int) -> HandlerResult:
    index = int(thread.call_name == "execveat")
    directory, path = (as_int(first), thread.read_text(second)) if index else (AT_FDCWD, thread.read_text(first))
    if not path and index:
        processes.execute(thread, posixpath.basename(link_of(thread, directory)), thread.arguments)
    else:
        location = thread.machine.files.locate(thread, path, directory)
        arguments = _arguments_for(thread, index, location)
        if location.is_rewritten and (interpreter := _interpreter_of(location.real)):
            arguments[index] = _stored(thread, thread.machine.files.locate(thread, os.fsdecode(interpreter[0])).real)
            rest_at = arguments[index + 1] + POINTER.size  # as in the kernel, the path replaces the first word
            arguments[index + 1] = _stored_words(thread, [*interpreter, os.fsencode(path)], rest_at)
        processes.execute(thread, posixpath.basename(path), arguments)
    return DONE


def _interpreter_of(real: str) -> list[bytes]:
    """Return the command after `#!` in a script. The kernel would give it the real path of the script, which no guest sees."""
    status = Path(real).stat()
    if not (stat.S_ISREG(status.st_mode) and status.st_mode & stat.S_IXUSR):
        return []
    with Path(real).open("rb") as file:
        line = file.readline(BINPRM_BUF_SIZE)
    return line[2:].strip().split(None, 1) if line.startswith(b"#!") else []


def _stored_words(thread: Thread, first: list[bytes], rest_at: int) -> int:
    """Put the arguments of a program into the guest's memory: some words, then those of an array. Return their address."""
    address, texts, pointers = SCRATCH_ADDRESS + _SLOT_BYTES, b"", b""
    for word in first:
        pointers += POINTER.pack(address + len(texts))
        texts += word + b"\0"
    while any(pointers[-POINTER.size :]):  # a null pointer ends the array
        pointers += thread.read(rest_at, POINTER.size)
        rest_at += POINTER.size
    if len(texts + pointers) > _SLOT_BYTES:
        raise NotSimulatedCallError("a script with very many arguments", errno.E2BIG)
    thread.write(address, texts + pointers)
    return address + len(texts)


@handles("chdir", "inotify_add_watch")
def _with_path(thread: Thread, first: int, second: int, mask: Int) -> HandlerResult:
    if thread.call_name == "chdir":
        return thread.run(*_arguments_for(thread, 0, _locate(thread, AT_FDCWD, first)))
    watched = _locate(thread, AT_FDCWD, second, mask & IN_DONT_FOLLOW)
    watched = thread.machine.files.copy_on_write(thread, watched, Change.LINK)  # only the copy will change
    return thread.run(*_arguments_for(thread, 1, watched))


@handles("getcwd")
def _getcwd(thread: Thread, address: int, size: int) -> HandlerResult:
    real = thread.process.link("cwd")
    if real.endswith(" (deleted)"):
        raise failure(errno.ENOENT)
    if thread.machine.python.importing:  # a template stays on its own disk, so that it notices each relative path
        real = thread.machine.start.template.working_directory
    path = os.fsencode(thread.machine.files.guest_path(real)) + b"\0"
    if len(path) > size:
        raise failure(errno.ERANGE)
    thread.write(address, path)
    return len(path)


@handles("getdents64")
def _list_directory(thread: Thread, descriptor: Int, address: int, size: Int) -> HandlerResult:
    """The names are sorted. The offset of the directory stands for the last name that was returned."""
    machine, copy = thread.machine, thread.process.copy_descriptor(descriptor)
    try:
        link, offset = link_of(thread, descriptor), os.lseek(copy, 0, os.SEEK_CUR)
        is_private = machine.files.is_private(link)
        # A real directory numbers its own names, so other offsets do not depend on what it holds, or on whether it was listed.
        # The private ones share one table, because they can be renamed during a listing.
        cookies = machine.files.cookies.setdefault("" if is_private else link, {"": 0})
        last = list(cookies)[offset] if 0 < offset < len(cookies) else ""
        path = f"/proc/self/fd/{copy}"  # listing the descriptor itself would move its offset
        if is_private:
            entries = {name: name for name in sorted(os.listdir(path))}  # noqa: PTH208  # names
        else:
            if not last:
                machine.files.note_listed(link)
            entries = machine.files.overlay.entries(link, path) | machine.files.site_hooks_in(link)
        data = bytearray()
        for name in sorted([".", "..", *entries]):
            if name <= last:
                continue
            encoded = os.fsencode(name)
            length = aligned(_NAME_AT + len(encoded) + 1, LONG.size)  # with the zero that ends the name
            if len(data) + length > size:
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
    location = thread.machine.files.locate(
        thread, path or ("." if flags & AT_EMPTY_PATH else ""), directory, _last(flags & AT_SYMLINK_NOFOLLOW)
    )
    if not location.is_private and (location.project_path or not location.is_rewritten):
        return _stat_real(thread, location, address, follows=not flags & AT_SYMLINK_NOFOLLOW)
    status = _status(thread, location.real, follows=not flags & AT_SYMLINK_NOFOLLOW)
    simulated = _simulated_status(thread, status)
    if stat.S_ISLNK(status.st_mode):  # its size is the length of its target
        simulated.size = len(os.fsencode(_link_text(thread, location.real)))
    simulated.write(thread, address)
    return 0


def _stat_real(thread: Thread, location: Location, address: int, *, follows: bool) -> HandlerResult:
    """Give a directory that the peer has not changed the time 0.

    Its real time changes when a tool creates its cache there. Python would then list it again, which moves later objects.
    """
    path, overlay = location.real, thread.machine.files.overlay
    try:
        status = os.stat(path, follow_symlinks=follows)  # noqa: PTH116  # faster
    except OSError:
        return _stat_in_kernel(thread, location)
    if not stat.S_ISDIR(status.st_mode) or f"{path}/".startswith(("/proc/", *thread.machine.start.template.writable)):
        return _stat_in_kernel(thread, location)
    mode, modified_ns = status.st_mode, 0
    if overlay.is_merged(location.project_path):
        own = overlay.on_disk(location.project_path)
        mode, modified_ns = os.lstat(own).st_mode, thread.machine.disk.modified_ns(own)
    seconds, rest_ns = divmod(modified_ns, 1_000_000_000)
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
    thread.run(*_arguments_for(thread, int(thread.call_name == "newfstatat"), location))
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
    record, is_directory = thread.machine.disk.record(status), stat.S_ISDIR(status.st_mode)
    size, links = (_BLOCK_BYTES, min(status.st_nlink, 1)) if is_directory else (status.st_size, status.st_nlink)
    seconds, rest_ns = divmod(record.modified_ns, 1_000_000_000)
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
        _status(thread, _locate(thread, AT_FDCWD, file).real)
    _FILE_SYSTEM.write(thread, address)
    return 0


@handles("faccessat", "faccessat2")
def _faccessat(thread: Thread, directory: Int, address: int, mode: Int, flags: Int) -> HandlerResult:
    follows = not (thread.call_name == "faccessat2" and flags & AT_SYMLINK_NOFOLLOW)
    location = _locate(thread, directory, address, not follows)
    if not location.is_private and not location.is_rewritten and not mode & os.W_OK:
        return RUN_FREE
    rights = _status(thread, location.real, follows=follows).st_mode >> _OWNER_SHIFT
    writable = (*DEVICES, *thread.machine.start.template.writable)
    if mode & os.W_OK and not (location.is_private or location.project_path or location.real.startswith(writable)):
        return -errno.EACCES
    return 0 if rights & mode == mode else -errno.EACCES


@handles("access")
def _access(thread: Thread, address: int, mode: Int) -> HandlerResult:
    return _faccessat(thread, AT_FDCWD, address, mode, 0)


def _link_text(thread: Thread, real: str) -> str:
    """Return the text of a symbolic link. Those that the kernel makes up for `/proc` hold real paths and inode numbers."""
    machine, text = thread.machine, os.readlink(real)  # noqa: PTH115  # the target stays a text
    if not real.startswith("/proc/"):
        return text
    text = "pipe:[0]" if text in machine.streams else machine.files.guest_path(text)
    if match := re.fullmatch(r"(pipe:\[|socket:\[|.*/#)\d+(\]| \(deleted\))", text):
        return f"{match[1]}{machine.disk.record(os.stat(real)).number}{match[2]}"  # noqa: PTH116  # as above
    return text


@handles("readlinkat")
def _readlinkat(thread: Thread, directory: Int, path_at: int, address: int, size: Int) -> HandlerResult:
    machine, path = thread.machine, thread.read_text(path_at)
    location = machine.files.locate(thread, path, directory, Change.LINK)
    if not location.is_private and not location.is_rewritten:
        return RUN_FREE
    own_id = machine.processes.virtual_id(thread.process.pid)
    target = str(own_id) if path == "/proc/self" else _link_text(thread, location.real)
    data = os.fsencode(target)[:size]
    thread.write(address, data)
    return len(data)


@handles("readlink")
def _readlink(thread: Thread, path_at: int, address: int, size: Int) -> HandlerResult:
    return _readlinkat(thread, AT_FDCWD, path_at, address, size)
