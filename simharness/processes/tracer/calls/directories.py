"""Handle the working directory, directory listings and inotify watches.

A traced program (a *guest*) sees its machine's *private* files combined with the host's installed
files. The user's project is an *overlay*, whose files are copied to the private disk when they
change. These handlers hide where files are really stored, and the order in which the real file
system lists them. `handler.py` explains what handlers return.
"""

import errno
import os
from typing import Final

from simharness.processes.containment.write_access import Change
from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import LONG, Int, aligned
from simharness.processes.tracer.abi.dirent import Dirent64, entry_type
from simharness.processes.tracer.abi.fcntl import AT_FDCWD
from simharness.processes.tracer.abi.inotify import IN_DONT_FOLLOW
from simharness.processes.tracer.call_results import DONE, DONE_FREE
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.calls.path_arguments import locate_argument, rewritten_arguments
from simharness.processes.tracer.file_system import FileSystem
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import HandlerResult, Thread
from simharness.processes.tracer.virtual_files import link_of

_NAME_OFFSET: Final = Dirent64.offset("name")


@handles("chdir")
def _chdir(machine: Machine, thread: Thread, path_at: int) -> HandlerResult:
    location = locate_argument(machine, thread, AT_FDCWD, path_at)
    return thread.run(*rewritten_arguments(thread, 0, location))


@handles("inotify_add_watch")
def _inotify_add_watch(machine: Machine, thread: Thread, _descriptor: Int, path_at: int, mask: Int) -> HandlerResult:
    watched = locate_argument(machine, thread, AT_FDCWD, path_at, mask & IN_DONT_FOLLOW)
    machine.files.refuse_on_volume(watched.real, "inotify")
    # Changes to an overlay file go to its private copy, so that is the file to watch.
    watched = machine.files.copy_on_write(thread, watched, Change.LINK)
    return thread.run(*rewritten_arguments(thread, 1, watched))


@handles("getcwd")
def _getcwd(machine: Machine, thread: Thread, address: int, size: int) -> HandlerResult:
    real = thread.process.link("cwd")
    if real.endswith(" (deleted)"):
        raise failure(errno.ENOENT)
    # While a Python template preloads modules, it really stays on its own disk, so that any use of
    # a relative path is noticed.
    if machine.importer:
        real = machine.start.template.working_directory
    path = os.fsencode(machine.files.guest_path(real)) + b"\0"
    if len(path) > size:
        raise failure(errno.ERANGE)
    thread.write(address, path)
    return len(path)


@handles("getdents64")
def _list_directory(machine: Machine, thread: Thread, descriptor: Int, address: int, size: Int) -> HandlerResult:
    """List a directory in sorted order, since the real order varies between file systems.

    The descriptor's offset holds a *cookie*, a number that identifies the last name returned. The
    next call continues after that name, even if entries were added or removed in between.
    """
    copy = thread.process.copy_descriptor(descriptor)
    try:
        link = link_of(thread, descriptor)
        offset = os.lseek(copy, 0, os.SEEK_CUR)
        is_private = machine.files.is_private(link)
        # Each host directory has its own cookie table, so that its contents cannot affect the
        # cookies of others. Private directories share a table, as they can be renamed mid-listing.
        cookies = machine.files.cookies.setdefault("" if is_private else link, {"": 0})
        last_name = list(cookies)[offset] if 0 < offset < len(cookies) else ""
        if not is_private and not last_name:
            machine.files.note_listed(link)
        entries = _visible_entries(machine.files, link, copy)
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
            number = machine.files.disk_of(link).record(status).number if is_private else 1
            offset = cookies.setdefault(name, len(cookies))
            entry = Dirent64(ino=number, off=offset, reclen=length, type=entry_type(status.st_mode), name=encoded)
            data += bytes(entry)[:length].ljust(length, b"\0")
        os.lseek(copy, offset, os.SEEK_SET)
    finally:
        os.close(copy)
    thread.write(address, bytes(data))
    thread.finish(len(data))
    return DONE if is_private else DONE_FREE


def _visible_entries(files: FileSystem, directory: str, descriptor: int) -> dict[str, str]:
    """Map each name that guests see in an open directory to its real file, absolute or relative to `descriptor`."""
    path = f"/proc/self/fd/{descriptor}"  # listing the descriptor itself would move its offset
    if files.is_private(directory):
        return {name: name for name in sorted(os.listdir(path))}  # noqa: PTH208  # names
    return files.overlay.entries(directory, path) | files.site_hooks_in(directory)
