"""Shared memory of System V (`sysvipc(7)`). Its keys belong to one machine, and no segment can outlive the tracer."""

import errno
from typing import Final, NamedTuple

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import Int
from simharness.processes.tracer.abi.ipc import IPC_64, IPC_CREAT, IPC_EXCL, IPC_PRIVATE, IPC_RMID, IPC_STAT, IpcPerm
from simharness.processes.tracer.abi.shm import SHM_HUGETLB, ShmidDs
from simharness.processes.tracer.calls.handler import HandlerResult, handles
from simharness.processes.tracer.calls.identity import USER_ID
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.threads import Thread

_MODE: Final = 0o600
"""A machine has one user, so other permissions would make no difference."""


def owned_by_user(key: int, mode: int) -> IpcPerm:
    """Return the permissions of an object that the user of the machine has created."""
    return IpcPerm(key=key, uid=USER_ID, gid=USER_ID, cuid=USER_ID, cgid=USER_ID, mode=mode)


def new_segment(size: int) -> tuple[int, int]:
    """Return the real id of a new segment, and the address at which the tracer has attached it."""
    real_id = system_call("shmget", IPC_PRIVATE, size, IPC_CREAT | _MODE)
    try:
        return real_id, system_call("shmat", real_id)
    finally:
        # Linux lets guests attach a removed segment, and frees it with its last user, even after a crash.
        system_call("shmctl", real_id, IPC_RMID)


class MemorySegment(NamedTuple):
    """A segment, and the address at which the tracer has attached it."""

    key: int
    size: int
    real_id: int
    address: int


class SharedMemory:
    """The segments of one machine, by the ids that guests know."""

    def __init__(self, first_id: int) -> None:
        self.segments: dict[int, MemorySegment] = {}
        self._last_id = first_id

    def create(self, key: int, size: int) -> int:
        """Return the id of a new segment."""
        real_id, address = new_segment(size)
        self._last_id += 1
        self.segments[self._last_id] = MemorySegment(key, size, real_id, address)
        return self._last_id

    def segment(self, number: int) -> MemorySegment:
        """Return a segment, or raise EINVAL."""
        if number not in self.segments:
            raise failure(errno.EINVAL)
        return self.segments[number]

    def remove(self, number: int) -> None:
        """Remove a segment. It stays in the guests that have attached it."""
        system_call("shmdt", self.segments.pop(number).address)

    def close(self) -> None:
        """Remove all segments."""
        for number in list(self.segments):
            self.remove(number)


@handles("shmget")
def _shmget(thread: Thread, key: Int, size: int, flags: Int) -> HandlerResult:
    memory = thread.machine.shared_memory
    for number, segment in memory.segments.items():
        if key != IPC_PRIVATE and segment.key == key:
            is_refused = flags & IPC_CREAT and flags & IPC_EXCL
            return -errno.EEXIST if is_refused else -errno.EINVAL if size > segment.size else number
    if key != IPC_PRIVATE and not flags & IPC_CREAT:
        return -errno.ENOENT
    return -errno.ENOMEM if flags & SHM_HUGETLB else memory.create(key, size)


@handles("shmat")
def _shmat(thread: Thread, number: Int) -> HandlerResult:
    thread.process.shared_maps = None
    return thread.run(thread.machine.shared_memory.segment(number).real_id)


@handles("shmctl")
def _shmctl(thread: Thread, number: Int, command: Int, address: int) -> HandlerResult:
    memory = thread.machine.shared_memory
    segment = memory.segment(number)
    if command == IPC_RMID:
        memory.remove(number)
    elif command & ~IPC_64 != IPC_STAT:
        raise failure(errno.EPERM)
    elif result := thread.run(segment.real_id):
        return result
    else:
        attached = ShmidDs.read(thread, address).nattch - 1  # without the tracer
        ShmidDs(perm=owned_by_user(segment.key, _MODE), segsz=segment.size, nattch=attached).write(thread, address)
    return 0
