"""Save one machine's descriptor tables, file locks and working directories for a snapshot.

A forked process would share its open files with the frozen process (the *original*). So the
originals close everything, and each copy starts without descriptors. The tracer then recreates
every open file, and passes it to the copies over a Unix socket under its old number.

`descriptions.py` saves and recreates individual files. This module tracks which process has which
file. A file's *link* is its target in `/proc/PID/fd`, such as a path or `pipe:[123]`.

`call_in` runs a system call inside a stopped process, with any `data` stored at `BUFFER`. It is
needed for state that belongs to a process: descriptor numbers, close-on-exec flags, POSIX locks and
the working directory. The tracer sets the state of an open file through its own descriptor.
"""

import array
import fcntl
import itertools
import os
import resource
import socket
import stat
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

from simharness.processes.tracer.abi.c_types import INT_MAX
from simharness.processes.tracer.abi.fcntl import F_OFD_SETLK, F_SETFD, F_SETLK, F_UNLCK, Flock
from simharness.processes.tracer.abi.kcmp import KCMP_FILE
from simharness.processes.tracer.abi.socket import IoVec, MsgHdr
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared.peer_disk import FileKey, key_of
from simharness.processes.tracer.snapshots import epolls, inotify
from simharness.processes.tracer.snapshots.contents import Store
from simharness.processes.tracer.snapshots.descriptions import (
    BYTE,
    DELETED,
    MEMFD,
    Description,
    EventFile,
    FoundFile,
    NamedFile,
    NamelessFile,
    Rebuild,
    SavedPipeEnd,
    SignalFile,
    VirtualEnd,
    own_path,
)
from simharness.processes.tracer.snapshots.disks import SavedDisk
from simharness.processes.tracer.snapshots.guest_calls import BUFFER, CannotCopyError, call_in
from simharness.processes.tracer.snapshots.locks import Lock, acquire_locks, parse_locks
from simharness.processes.tracer.snapshots.unix_sockets import SavedUnixSocket
from simharness.processes.tracer.threads import Process

_CLASSES_BY_LINK: Final[dict[str, type[Description]]] = {
    "anon_inode:[eventfd]": EventFile,
    "anon_inode:[eventpoll]": epolls.SavedEpoll,
    "anon_inode:[signalfd]": SignalFile,
}
_MAX_DESCRIPTORS_PER_MESSAGE: Final = 253
"""The kernel's SCM_MAX_FD. See `unix(7)`."""
_SPARE_DESCRIPTORS: Final = 1024
"""Numbers that must be free above a process's own, to pass it the files that it maps."""
_PROCESS_FILES: Final = ("fd", "fdinfo", "maps", "cmdline", "environ", "comm")
"""Entries of `/proc/PID` that may have simulated metadata, which must follow them to the new pid."""


class _DescriptorTable:
    """The file state that belongs to one process rather than to an open file."""

    def __init__(self, process: Process) -> None:
        self.files: dict[int, Description] = {}
        """Keyed by descriptor number, in ascending order."""
        self.inheritable: list[int] = []
        """The descriptors without the close-on-exec flag."""
        self.locks: list[tuple[int, Lock]] = []
        """The process's POSIX locks, each with a descriptor of the locked file."""
        self.directory = process.link("cwd")
        self.process_files = _keys_in_proc(process)


def _keys_in_proc(process: Process) -> list[FileKey]:
    return [key_of(os.stat(name, dir_fd=process.directory)) for name in _PROCESS_FILES]


def _list_descriptors(directory: str) -> list[int]:
    return sorted(map(int, sorted(os.listdir(directory))))


def own_descriptors() -> dict[int, str]:
    """Return the link of each descriptor of the tracer."""
    links = {}
    for number in _list_descriptors("/proc/self/fd"):
        # The list includes the descriptor that `listdir` used, which is closed by now.
        with suppress(FileNotFoundError):
            links[number] = os.readlink(own_path(number))
    return links


def check_before_reading(machine: Machine) -> None:
    """Raise CannotCopyError if reading the disk would be pointless, or would trigger inotify events."""
    if machine.start.template.writable:
        raise CannotCopyError(f"{machine.start.peer} may change real files, by the setting `writable`")
    for process in machine.processes.alive:
        for number in _list_descriptors(f"/proc/{process.pid}/fd"):
            is_inotify = process.link(f"fd/{number}") == inotify.LINK
            if is_inotify and not inotify.watches_only_names(process.read_file(f"fdinfo/{number}").decode()):
                raise CannotCopyError(f"{process.name} of {machine.start.peer} watches files with inotify")


class SavedFiles:
    """The saved open files of one machine.

    The constructor only inspects the files, and `release` takes them away from the originals. For
    each copy of the machine, `FrozenMachines` then calls `create` and `install`.

    Args:
        machine: The machine, with all threads stopped.
        disk: The machine's saved disk.
        tracer_links: The result of `own_descriptors`, from before the snapshot opened anything.
        originals: Takes ownership of the descriptors that the constructor opens.

    Raises:
        CannotCopyError: If a file cannot be copied.
    """

    def __init__(self, machine: Machine, disk: SavedDisk, tracer_links: dict[int, str], originals: ExitStack) -> None:
        self._machine = machine
        self._disk = disk
        self._originals = originals
        self.files: list[Description] = []
        """Each open file description once, however many descriptors refer to it."""
        self._by_link: dict[str, list[Description]] = {}
        # `release` needs this call (Linux 5.9). Fail now, while the run can still continue.
        system_call("close_range", INT_MAX, INT_MAX)
        self._tables = {process: self._read_table(process) for process in machine.processes.alive}
        self._tracer_files = self._find_tracer_files(tracer_links)
        for file in self.files:
            file.relate(self.files)
        self._epolls = [file for file in self.files if isinstance(file, epolls.SavedEpoll)]
        for epoll in self._epolls:
            epoll.find_items({process: table.files for process, table in self._tables.items()})
        self._sigio_owners = self._find_sigio_owners()

    def _find_tracer_files(self, tracer_links: dict[int, str]) -> dict[int, Description]:
        """Return the machine's files that the tracer holds open for blocked calls, by descriptor."""
        threads = [thread for process in self._tables for thread in process.threads]
        polled: list[int] = []
        for thread in threads:
            if thread.wait is not None:
                polled += [number for number, _ in thread.wait.descriptors]

        tracer_files = {}
        for number, link in tracer_links.items():
            file = self._find_description(number, link)
            is_virtual = link in self._machine.virtual_files.by_link
            belongs_to_machine = number in polled or is_virtual or link.startswith(f"{self._disk.disk.root}/")
            if file is None and belongs_to_machine and threads:
                # A blocked call keeps its file open even if the program has closed the descriptor.
                file = self._add_description(threads[0].process, os.dup(number), link)
            if file is not None:
                tracer_files[number] = file
        return tracer_files

    def _find_sigio_owners(self) -> dict[Description, Process]:
        """Return the process that receives SIGIO for each file that has an owner."""
        processes_by_pid = {process.pid: process for process in self._tables}
        owners = {}
        for file in self.files:
            if not file.flags & os.O_PATH:
                pid = fcntl.fcntl(file.descriptor, fcntl.F_GETOWN)
                if pid in processes_by_pid:
                    owners[file] = processes_by_pid[pid]
        return owners

    def _read_table(self, process: Process) -> _DescriptorTable:
        table = _DescriptorTable(process)
        name = f"{process.name} of {self._machine.start.peer}"
        if table.directory.startswith("/proc/") or not os.path.isdir(table.directory):
            raise CannotCopyError(f"the working directory of {name} is deleted, or in /proc")
        for number in _list_descriptors(f"/proc/{process.pid}/fd"):
            link = process.link(f"fd/{number}")
            info = process.read_file(f"fdinfo/{number}").decode()
            if number + _SPARE_DESCRIPTORS > resource.getrlimit(resource.RLIMIT_NOFILE)[0]:
                raise CannotCopyError(f"{name} has the descriptor {number}, which is too close to the open-file limit")
            descriptor = process.copy_descriptor(number)
            file = self._find_description(descriptor, link)
            if file is None:
                file = self._add_description(process, descriptor, link)
            else:
                os.close(descriptor)
            table.files[number] = file
            # fdinfo starts with "pos: N" and "flags: OCTAL".
            _, _position, _, flags, *_ = info.split()
            if not int(flags, 8) & os.O_CLOEXEC:
                table.inheritable.append(number)
            table.locks += [(number, lock) for lock in parse_locks(info) if lock.kind == "POSIX"]
        return table

    def _find_description(self, descriptor: int, link: str) -> Description | None:
        """Return the saved description that one of the tracer's descriptors refers to, if any."""
        pid = os.getpid()
        for file in self._by_link.get(link, ()):
            if system_call("kcmp", pid, pid, KCMP_FILE, file.descriptor, descriptor) == 0:
                return file
        return None

    def _add_description(self, process: Process, descriptor: int, link: str) -> Description:
        self._originals.callback(os.close, descriptor)
        file = self._describe(FoundFile(self._machine, process, descriptor, link))
        self.files.append(file)
        self._by_link.setdefault(link, []).append(file)
        return file

    def _describe(self, found: FoundFile) -> Description:
        """Save an open file with the class for its kind, or refuse the snapshot if there is none."""
        link = found.link
        generic = Description(found)
        mode = generic.status.st_mode
        is_path_only = generic.flags & os.O_PATH
        if link in self._machine.virtual_files.by_link:
            return VirtualEnd(found)
        if link in _CLASSES_BY_LINK and not is_path_only:
            return _CLASSES_BY_LINK[link](found)
        if link == inotify.LINK and not is_path_only:
            return inotify.Inotify(found, self._disk)
        if link.startswith("socket:") and not is_path_only:
            return SavedUnixSocket(found, self._disk)
        if link.startswith("pipe:") and not is_path_only:
            return SavedPipeEnd(found)
        is_private = link.startswith((f"{self._disk.disk.root}/", MEMFD))
        if link.startswith("/") and not link.startswith("/proc/") and _is_named(link, generic.status):
            if is_path_only or not stat.S_ISFIFO(mode):
                return NamedFile(found)
            if is_private:
                return SavedPipeEnd(found)
        if is_private and stat.S_ISREG(mode) and not generic.status.st_nlink:
            return NamelessFile(found)
        return generic.refuse(f"has {self._machine.files.guest_path(link)} open")

    def release(self, store: Store) -> None:
        """Save the remaining state, then close the originals' files to free their locks and names."""
        # Releasing a file makes it ready, which must not send SIGIO.
        for file in self.files:
            if file.flags & os.O_ASYNC:
                fcntl.fcntl(file.descriptor, fcntl.F_SETFL, file.flags & ~os.O_ASYNC)
        with epolls.ready_lists_saved(self._epolls):
            for file in self.files:
                file.release(store)
        for file in self.files:
            # Closing does not release these locks if the file is also mapped.
            if parse_locks(file.info):
                fcntl.flock(file.descriptor, fcntl.LOCK_UN)
                fcntl.fcntl(file.descriptor, F_OFD_SETLK, bytes(Flock(type=F_UNLCK, whence=0, start=0, len=0, pid=0)))
        for process in self._tables:
            call_in(process.threads[0], "close_range", 0, INT_MAX, 0)
        # Blocked calls remember these descriptor numbers, so reserve them until `create`.
        with open(os.devnull, "rb") as placeholder:
            for number in self._tracer_files:
                os.dup2(placeholder.fileno(), number, inheritable=False)

    def create(self, rebuild: Rebuild) -> None:
        """Recreate all open files in the tracer, and record their new inodes in `rebuild.moved`."""
        self._machine.virtual_files.renew_ends()
        self._machine.files.peer_ids.clear()
        # Listeners go first, because connections are recreated by connecting to them.
        for file in sorted(self.files, key=lambda file: not (isinstance(file, SavedUnixSocket) and file.is_listener)):
            file.descriptor = file.create(rebuild)
        for file in self.files:
            status = os.fstat(file.descriptor)
            rebuild.moved[key_of(file.status)] = key_of(status)
            if status.st_mode != file.status.st_mode and type(file) is not NamedFile:
                os.fchmod(file.descriptor, file.status.st_mode)
            if not file.flags & os.O_PATH:
                fcntl.fcntl(file.descriptor, fcntl.F_SETFL, file.flags & ~os.O_ASYNC)
        for number, file in self._tracer_files.items():
            os.dup2(file.descriptor, number, inheritable=False)
        for process, table in self._tables.items():
            rebuild.moved.update(zip(table.process_files, _keys_in_proc(process), strict=True))
        opening = self._machine.files.opening_fifos
        for thread, end in opening.items():
            _, new_inode = rebuild.moved[rebuild.disk.root.stat().st_dev, end.inode]
            opening[thread] = end._replace(inode=new_inode)

    def install(self, mapped_files: dict[Process, list[int]], map_files: Callable[[Process, int], None]) -> None:
        """Give the copied processes their descriptors, working directories and locks.

        Args:
            mapped_files: Further descriptors that each process needs only to restore its mappings.
            map_files: Called while a process holds those descriptors, with the number of the first.
        """
        for process, table in self._tables.items():
            thread = process.threads[0]
            table_size = max(table.files, default=-1) + 1
            descriptors = _padded_descriptors(table, table_size) + mapped_files[process]
            if descriptors:
                send_descriptors(process, descriptors)
            map_files(process, table_size)
            if descriptors:
                _close_all_except(process, list(table.files))
            for number in table.inheritable:
                call_in(thread, "fcntl", number, F_SETFD, 0)
            call_in(thread, "chdir", BUFFER, data=os.fsencode(table.directory) + b"\0")
            # POSIX locks come last, because closing any descriptor of a file releases them.
            for number, lock in table.locks:
                call_in(thread, "fcntl", number, F_SETLK, BUFFER, data=lock.request())
        epolls.fill(self._epolls)
        for file in self.files:
            self._finish(file)

    def _finish(self, file: Description) -> None:
        """Restore the state that would have blocked the earlier steps, or made them raise events."""
        acquire_locks(file.descriptor, parse_locks(file.info))
        if isinstance(file, NamelessFile):
            file.seal()
        if isinstance(file, inotify.Inotify):
            file.add_watches()
        if file in self._sigio_owners:
            fcntl.fcntl(file.descriptor, fcntl.F_SETOWN, self._sigio_owners[file].pid)
        if file.flags & os.O_ASYNC:
            fcntl.fcntl(file.descriptor, fcntl.F_SETFL, file.flags)


def _is_named(link: str, status: os.stat_result) -> bool:
    """Return whether a link is a valid path of its file. A real name may end in " (deleted)" too."""
    return not link.endswith(DELETED) or (os.path.lexists(link) and key_of(os.lstat(link)) == key_of(status))


def _padded_descriptors(table: _DescriptorTable, table_size: int) -> list[int]:
    """Return a descriptor to send for each number below `table_size`.

    A received descriptor gets the lowest free number, so an arbitrary file fills each gap.
    """
    if not table.files:
        return []
    filler = next(iter(table.files.values()))
    return [table.files.get(number, filler).descriptor for number in range(table_size)]


def _close_all_except(process: Process, sorted_numbers: list[int]) -> None:
    for before, after in itertools.pairwise([-1, *sorted_numbers, INT_MAX]):
        if after > before + 1:
            call_in(process.threads[0], "close_range", before + 1, after - 1, 0)


def send_descriptors(process: Process, descriptors: list[int]) -> None:
    """Pass descriptors to a process that has none. They arrive as 0, 1, 2..., with close-on-exec.

    The receiving socket stays open above them, and the caller must close it.
    """
    thread = process.threads[0]
    receiver = max(len(descriptors), 2)
    # The pair gets the numbers 0 and 1, so both ends have to move out of the way.
    call_in(thread, "socketpair", socket.AF_UNIX, socket.SOCK_DGRAM, 0, BUFFER)
    with socket.socket(fileno=process.copy_descriptor(1)) as sender:
        call_in(thread, "dup3", 0, receiver, 0)
        call_in(thread, "close_range", 0, 1, 0)
        # The buffer holds the header, one iovec, the control data and one byte of payload, in
        # order.
        vector_at = BUFFER + MsgHdr.SIZE
        control_at = vector_at + IoVec.SIZE
        control_size = socket.CMSG_SPACE(_MAX_DESCRIPTORS_PER_MESSAGE * array.array("i").itemsize)
        header = MsgHdr(
            name=0, namelen=0, iov=vector_at, iovlen=1, control=control_at, controllen=control_size, flags=0
        )
        message = bytes(header) + bytes(IoVec(base=control_at + control_size, len=len(BYTE)))
        for start in range(0, len(descriptors), _MAX_DESCRIPTORS_PER_MESSAGE):
            socket.send_fds(sender, [BYTE], descriptors[start : start + _MAX_DESCRIPTORS_PER_MESSAGE])
            call_in(thread, "recvmsg", receiver, BUFFER, socket.MSG_CMSG_CLOEXEC, data=message)
