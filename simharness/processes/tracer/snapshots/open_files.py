"""Saves the descriptors, locks and working directories of the processes of one machine, and gives their copies new ones."""

import array
import fcntl
import itertools
import os
import re
import resource
import socket
import stat
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from simharness.processes.tracer.abi.c_types import INT_MAX
from simharness.processes.tracer.abi.fcntl import F_OFD_SETLK, F_SETFD, F_SETLK, F_UNLCK, Flock
from simharness.processes.tracer.abi.kcmp import KCMP_FILE
from simharness.processes.tracer.abi.socket import IoVec, MsgHdr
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
from simharness.processes.tracer.snapshots.unix_sockets import SavedUnixSocket
from simharness.processes.tracer.threads import Process

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine

_ANONYMOUS: Final[dict[str, type[Description]]] = {
    "anon_inode:[eventfd]": EventFile,
    "anon_inode:[eventpoll]": epolls.SavedEpoll,
    "anon_inode:[signalfd]": SignalFile,
}
_LOCK: Final = re.compile(r"lock:\s*\d+: (\w+) +\w+ +(\w+) \S+ \S+ (\d+) (\w+)")
_MAX_SENT: Final = 253
"""So many descriptors fit into one message (`unix(7)`)."""
_MAX_EXTRA: Final = 1024
"""Room behind a table of descriptors, for the files that a process only maps."""
_PROCESS_FILES: Final = ("fd", "fdinfo", "maps", "cmdline", "environ", "comm")
"""The real files of `/proc/PID` that a guest can have a record of."""


class _Lock(NamedTuple):
    """A lock, as `/proc/PID/fdinfo` shows it."""

    kind: str
    """POSIX belongs to a process. FLOCK and OFDLCK belong to a description."""
    is_exclusive: bool
    start: int
    length: int

    def request(self) -> bytes:
        kind = fcntl.F_WRLCK if self.is_exclusive else fcntl.F_RDLCK
        return bytes(Flock(type=kind, whence=os.SEEK_SET, start=self.start, len=self.length, pid=0))


def _locks_in(info: str) -> list[_Lock]:
    return [
        _Lock(kind, mode == "WRITE", int(start), 0 if last == "EOF" else int(last) - int(start) + 1)
        for kind, mode, start, last in _LOCK.findall(info)
    ]


class _Table:
    """What one process has."""

    def __init__(self, process: Process) -> None:
        self.files: dict[int, Description] = {}
        self.inheritable: list[int] = []
        self.locks: list[tuple[int, _Lock]] = []
        self.directory = process.link("cwd")
        self.process_files = _keys_in_proc(process)


def _keys_in_proc(process: Process) -> list[FileKey]:
    return [key_of(os.stat(name, dir_fd=process.directory)) for name in _PROCESS_FILES]


def _numbers_in(directory: str) -> list[int]:
    return sorted(map(int, sorted(os.listdir(directory))))


def own_descriptors() -> dict[int, str]:
    """Return the link of each descriptor of the tracer."""
    links = {}
    for number in _numbers_in("/proc/self/fd"):
        with suppress(FileNotFoundError):  # the listing had a descriptor too
            links[number] = os.readlink(own_path(number))
    return links


def check_before_reading(machine: "ExecutableMachine") -> None:
    """Raise CannotCopyError for what makes it useless or harmful to read the disk. A watch of inotify would report that."""
    if machine.start.template.writable:
        raise CannotCopyError(f"{machine.start.peer} may change real files, by the setting `writable`")
    for process in machine.processes.alive:
        for number in _numbers_in(f"/proc/{process.pid}/fd"):
            is_inotify = process.link(f"fd/{number}") == inotify.LINK
            if is_inotify and not inotify.watches_only_names(process.read_file(f"fdinfo/{number}").decode()):
                raise CannotCopyError(f"{process.name} of {machine.start.peer} watches files with inotify")


class SavedFiles:
    """The open files of one machine.

    Args:
        machine: The machine.
        disk: Its disk.
        own: The result of `own_descriptors`. Waiting calls hold descriptors of the files of guests.
        originals: Gets the descriptors that this opens.

    Raises:
        CannotCopyError: If one cannot be copied.
    """

    def __init__(
        self, machine: "ExecutableMachine", disk: SavedDisk, own: dict[int, str], originals: ExitStack
    ) -> None:
        self._machine, self._disk, self._originals = machine, disk, originals
        self.files: list[Description] = []
        self._by_link: dict[str, list[Description]] = {}
        system_call("close_range", INT_MAX, INT_MAX)  # Linux has it since 5.9
        self._tables = {process: self._read_table(process) for process in machine.processes.alive}
        self._own: dict[int, Description] = {}
        threads = [thread for process in self._tables for thread in process.threads]
        polled = [number for thread in threads if thread.wait for number, _ in thread.wait.descriptors]
        for number, link in own.items():
            file = self._known(number, link)
            is_guests = (
                number in polled or link in machine.virtual_files.by_link or link.startswith(f"{disk.disk.root}/")
            )
            if file is None and is_guests and threads:  # a call keeps its file open, even if the guest has closed it
                file = self._add(threads[0].process, os.dup(number), link)
            if file is not None:
                self._own[number] = file
        for file in self.files:
            file.relate(self.files)
        self._epolls = [file for file in self.files if isinstance(file, epolls.SavedEpoll)]
        for epoll in self._epolls:
            epoll.find_items({process: table.files for process, table in self._tables.items()})
        by_pid = {process.pid: process for process in self._tables}
        owners = {
            file: fcntl.fcntl(file.descriptor, fcntl.F_GETOWN) for file in self.files if not file.flags & os.O_PATH
        }
        self._owners = {file: by_pid[pid] for file, pid in owners.items() if pid in by_pid}
        """The process that gets SIGIO for a file."""

    def _read_table(self, process: Process) -> _Table:
        table, name = _Table(process), f"{process.name} of {self._machine.start.peer}"
        if table.directory.startswith("/proc/") or not os.path.isdir(table.directory):
            raise CannotCopyError(f"the working directory of {name} is deleted, or in /proc")
        for number in _numbers_in(f"/proc/{process.pid}/fd"):
            link, info = process.link(f"fd/{number}"), process.read_file(f"fdinfo/{number}").decode()
            if number + _MAX_EXTRA > resource.getrlimit(resource.RLIMIT_NOFILE)[0]:
                raise CannotCopyError(f"{name} has the descriptor {number}, which is too close to the open-file limit")
            descriptor = process.copy_descriptor(number)
            if (file := self._known(descriptor, link)) is not None:
                os.close(descriptor)
            table.files[number] = file or self._add(process, descriptor, link)
            _, _position, _, flags, *_ = info.split()
            if not int(flags, 8) & os.O_CLOEXEC:
                table.inheritable.append(number)
            table.locks += [(number, lock) for lock in _locks_in(info) if lock.kind == "POSIX"]
        return table

    def _known(self, descriptor: int, link: str) -> Description | None:
        pid, files = os.getpid(), self._by_link.get(link, ())
        return next(
            (file for file in files if not system_call("kcmp", pid, pid, KCMP_FILE, file.descriptor, descriptor)), None
        )

    def _add(self, process: Process, descriptor: int, link: str) -> Description:
        self._originals.callback(os.close, descriptor)
        file = self._describe(FoundFile(self._machine, process, descriptor, link))
        self.files.append(file)
        self._by_link.setdefault(link, []).append(file)
        return file

    def _describe(self, found: FoundFile) -> Description:
        """Choose the class of an open file. One of an unknown kind is refused."""
        link, plain = found.link, Description(found)
        mode, is_path = plain.status.st_mode, plain.flags & os.O_PATH
        if link in self._machine.virtual_files.by_link:
            return VirtualEnd(found)
        if link in _ANONYMOUS and not is_path:
            return _ANONYMOUS[link](found)
        if link == inotify.LINK and not is_path:
            return inotify.Inotify(found, self._disk)
        if link.startswith("socket:") and not is_path:
            return SavedUnixSocket(found, self._disk)
        if link.startswith("pipe:") and not is_path:
            return SavedPipeEnd(found)
        is_private = link.startswith((f"{self._disk.disk.root}/", MEMFD))
        if link.startswith("/") and not link.startswith("/proc/") and _is_named(link, plain.status):
            if is_path or not stat.S_ISFIFO(mode):
                return NamedFile(found)
            if is_private:
                return SavedPipeEnd(found)
        if is_private and stat.S_ISREG(mode) and not plain.status.st_nlink:
            return NamelessFile(found)
        return plain.refuse(f"has {self._machine.files.guest_path(link)} open")

    def release(self, store: Store) -> None:
        """Save the rest of the state. Then close all that the originals have, because copies need their locks and names."""
        for file in self.files:
            if file.flags & os.O_ASYNC:
                fcntl.fcntl(file.descriptor, fcntl.F_SETFL, file.flags & ~os.O_ASYNC)
        with epolls.ready_lists_saved(self._epolls):
            for file in self.files:
                file.release(store)
        for file in self.files:
            if _locks_in(file.info):  # a mapping would keep these
                fcntl.flock(file.descriptor, fcntl.LOCK_UN)
                fcntl.fcntl(file.descriptor, F_OFD_SETLK, bytes(Flock(type=F_UNLCK, whence=0, start=0, len=0, pid=0)))
        for process in self._tables:
            call_in(process.threads[0], "close_range", 0, INT_MAX, 0)
        with open(os.devnull, "rb") as nothing:  # the numbers stay taken, because the waiting calls know them
            for number in self._own:
                os.dup2(nothing.fileno(), number, inheritable=False)

    def create(self, rebuild: Rebuild) -> None:
        """Make the new descriptions."""
        self._machine.virtual_files.renew_ends()
        self._machine.files.peer_ids.clear()
        for file in sorted(self.files, key=lambda file: not (isinstance(file, SavedUnixSocket) and file.is_listener)):
            file.descriptor = file.create(rebuild)
        for file in self.files:
            status = os.fstat(file.descriptor)
            rebuild.moved[key_of(file.status)] = key_of(status)
            if status.st_mode != file.status.st_mode and type(file) is not NamedFile:
                os.fchmod(file.descriptor, file.status.st_mode)
            if not file.flags & os.O_PATH:
                fcntl.fcntl(file.descriptor, fcntl.F_SETFL, file.flags & ~os.O_ASYNC)
        for number, file in self._own.items():
            os.dup2(file.descriptor, number, inheritable=False)
        for process, table in self._tables.items():
            rebuild.moved.update(zip(table.process_files, _keys_in_proc(process), strict=True))
        opening = self._machine.files.opening_fifos
        for thread, (inode, mode) in opening.items():
            opening[thread] = rebuild.moved[rebuild.disk.root.stat().st_dev, inode][1], mode

    def install(self, extra: dict[Process, list[int]], use_extra: Callable[[Process, int], None]) -> None:
        """Give the copies their descriptors. Each has its `extra` ones during `use_extra`, which gets the number of the first."""
        for process, table in self._tables.items():
            thread, end = process.threads[0], max(table.files, default=-1) + 1
            if sent := [file.descriptor for file in table.files.values()] + extra[process]:
                # A descriptor that is received gets the lowest free number. So any file fills the gaps meanwhile.
                filled = [table.files[number].descriptor if number in table.files else sent[0] for number in range(end)]
                _send(process, filled + extra[process])
                use_extra(process, end)
                for before, after in itertools.pairwise([-1, *table.files, INT_MAX]):
                    if after > before + 1:
                        call_in(thread, "close_range", before + 1, after - 1, 0)
            else:
                use_extra(process, end)
            for number in table.inheritable:
                call_in(thread, "fcntl", number, F_SETFD, 0)
            call_in(thread, "chdir", BUFFER, data=os.fsencode(table.directory) + b"\0")
            for number, lock in table.locks:  # only now, because closing any descriptor of a file drops them
                call_in(thread, "fcntl", number, F_SETLK, BUFFER, data=lock.request())
        epolls.fill(self._epolls)
        for file in self.files:
            self._finish(file)

    def _finish(self, file: Description) -> None:
        """Set what would have hindered the earlier steps, or have sent signals during them."""
        for lock in _locks_in(file.info):
            if lock.kind == "FLOCK":
                fcntl.flock(file.descriptor, fcntl.LOCK_NB | (fcntl.LOCK_EX if lock.is_exclusive else fcntl.LOCK_SH))
            elif lock.kind == "OFDLCK":
                fcntl.fcntl(file.descriptor, F_OFD_SETLK, lock.request())
        if isinstance(file, NamelessFile):
            file.seal()
        if isinstance(file, inotify.Inotify):
            file.add_watches()
        if file in self._owners:
            fcntl.fcntl(file.descriptor, fcntl.F_SETOWN, self._owners[file].pid)
        if file.flags & os.O_ASYNC:
            fcntl.fcntl(file.descriptor, fcntl.F_SETFL, file.flags)


def _is_named(link: str, status: os.stat_result) -> bool:
    """Tell whether a link of `/proc` is a path of its file. The end of the text proves nothing, because a name may have it."""
    return not link.endswith(DELETED) or (os.path.lexists(link) and key_of(os.lstat(link)) == key_of(status))


def _send(process: Process, descriptors: list[int]) -> None:
    """Give a process without descriptors these, as the numbers from 0, to be closed on exec. One more stays behind them."""
    thread, door = process.threads[0], max(len(descriptors), 2)
    call_in(thread, "socketpair", socket.AF_UNIX, socket.SOCK_DGRAM, 0, BUFFER)
    with socket.socket(fileno=process.copy_descriptor(1)) as sender:
        call_in(thread, "dup3", 0, door, 0)
        call_in(thread, "close_range", 0, 1, 0)
        vector_at = BUFFER + MsgHdr.SIZE
        control_at, room = vector_at + IoVec.SIZE, socket.CMSG_SPACE(_MAX_SENT * array.array("i").itemsize)
        header = MsgHdr(name=0, namelen=0, iov=vector_at, iovlen=1, control=control_at, controllen=room, flags=0)
        message = bytes(header) + bytes(IoVec(base=control_at + room, len=len(BYTE)))
        for start in range(0, len(descriptors), _MAX_SENT):
            socket.send_fds(sender, [BYTE], descriptors[start : start + _MAX_SENT])
            call_in(thread, "recvmsg", door, BUFFER, socket.MSG_CMSG_CLOEXEC, data=message)
