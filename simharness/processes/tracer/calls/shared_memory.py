"""Handle System V shared memory (`sysvipc(7)`): `shmget`, `shmat` and `shmctl`.

The segments are real, but the keys and ids that traced programs (*guests*) see are virtual and
local to one machine. The tracer attaches each new segment and immediately marks it for removal. Its
attachment keeps the segment alive, and nothing leaks even if the tracer crashes.
"""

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
        # Linux still lets guests attach a removed segment, and frees it after the last detach.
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

    def segment(self, segment_id: int) -> MemorySegment:
        """Return a segment, or raise EINVAL."""
        if segment_id not in self.segments:
            raise failure(errno.EINVAL)
        return self.segments[segment_id]

    def remove(self, segment_id: int) -> None:
        """Remove a segment. Guests that have attached it can keep using it."""
        system_call("shmdt", self.segments.pop(segment_id).address)

    def close(self) -> None:
        """Remove all segments."""
        for segment_id in list(self.segments):
            self.remove(segment_id)


@handles("shmget")
def _shmget(thread: Thread, key: Int, size: int, flags: Int) -> HandlerResult:
    memory = thread.machine.shared_memory
    for segment_id, segment in memory.segments.items():
        if key != IPC_PRIVATE and segment.key == key:
            if flags & IPC_CREAT and flags & IPC_EXCL:
                return -errno.EEXIST
            if size > segment.size:
                return -errno.EINVAL
            return segment_id
    if key != IPC_PRIVATE and not flags & IPC_CREAT:
        return -errno.ENOENT
    return -errno.ENOMEM if flags & SHM_HUGETLB else memory.create(key, size)


@handles("shmat")
def _shmat(thread: Thread, segment_id: Int) -> HandlerResult:
    thread.process.shared_maps = None  # invalidate the cache of `futexes.futex_key`
    return thread.run(thread.machine.shared_memory.segment(segment_id).real_id)


@handles("shmctl")
def _shmctl(thread: Thread, segment_id: Int, command: Int, address: int) -> HandlerResult:
    memory = thread.machine.shared_memory
    segment = memory.segment(segment_id)
    if command == IPC_RMID:
        memory.remove(segment_id)
        return 0
    if command & ~IPC_64 != IPC_STAT:
        raise failure(errno.EPERM)
    # Only the kernel knows the number of attachments. All other fields are replaced.
    result = thread.run(segment.real_id)
    if result != 0:
        return result
    attachments = ShmidDs.read(thread, address).nattch - 1  # not counting the tracer's
    ShmidDs(perm=owned_by_user(segment.key, _MODE), segsz=segment.size, nattch=attachments).write(thread, address)
    return 0
