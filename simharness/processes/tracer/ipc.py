"""The System V shared memory and semaphores of a machine (`sysvipc(7)`).

The segments are real, but the keys and ids that traced programs (*guests*) see are virtual and
local to one machine. The tracer attaches each new segment and immediately marks it for removal. Its
attachment keeps the segment alive, and nothing leaks even if the tracer crashes.

The semaphores exist only in the tracer, because a real one would outlive its simulated machine.
"""

import errno
from collections import Counter
from typing import Final, NamedTuple

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.ipc import IPC_CREAT, IPC_PRIVATE, IPC_RMID, IpcPerm
from simharness.processes.tracer.abi.sem import SEM_UNDO, SEMVMX, SemBuf
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.threads import USER_ID, Process, Thread

SEGMENT_MODE: Final = 0o600
"""A machine has one user, so other permissions would make no difference."""


def owned_by_user(key: int, mode: int) -> IpcPerm:
    """Return the permissions of an object that the user of the machine has created."""
    return IpcPerm(key=key, uid=USER_ID, gid=USER_ID, cuid=USER_ID, cgid=USER_ID, mode=mode)


def new_segment(size: int) -> tuple[int, int]:
    """Return the real id of a new segment, and the address at which the tracer has attached it."""
    real_id = system_call("shmget", IPC_PRIVATE, size, IPC_CREAT | SEGMENT_MODE)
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


class SemaphoreSet:
    """An array of semaphores that `semop` changes atomically. Values stay within 0 to SEMVMX."""

    def __init__(self, key: int, count: int, mode: int) -> None:
        self.key = key
        self.mode = mode
        self.last_operation_s = 0
        self.values = [0] * count
        self.last_pids = [0] * count
        """The virtual pid of the process that last changed each semaphore."""
        self.undo: Counter[tuple[Process, int]] = Counter()
        """The SEM_UNDO adjustment to apply when a process exits, by process and semaphore index."""
        self.is_removed = False
        """Tells threads that are still waiting on the set to fail with EIDRM."""

    def blocking_flags(self, operations: list[SemBuf]) -> int | None:
        """Return the flags of the first operation that would block, or None if all can proceed."""
        values = {operation.num: self.values[operation.num] for operation in operations}
        for operation in operations:
            values[operation.num] += operation.op
            value = values[operation.num]
            waits_for_zero = operation.op == 0
            if value < 0 or (waits_for_zero and value != 0):
                return operation.flg
        return None

    def apply(self, thread: Thread, operations: list[SemBuf]) -> None:
        """Perform operations that do not block, or raise ERANGE and change nothing."""
        values = {operation.num: self.values[operation.num] for operation in operations}
        for operation in operations:
            values[operation.num] += operation.op
        self.assign(thread, values)
        for operation in operations:
            if operation.flg & SEM_UNDO:
                self.undo[thread.process, operation.num] -= operation.op
        self.last_operation_s = thread.scheduler.wall_ns() // 1_000_000_000

    def overwrite(self, thread: Thread, values: dict[int, int]) -> None:
        """Set values for `semctl`, which also discards their SEM_UNDO adjustments."""
        self.assign(thread, values)
        for process, index in list(self.undo):
            if index in values:
                del self.undo[process, index]

    def assign(self, thread: Thread, values: dict[int, int]) -> None:
        """Store values by index, or raise ERANGE."""
        if not all(0 <= value <= SEMVMX for value in values.values()):
            raise failure(errno.ERANGE)
        for index, value in values.items():
            self.values[index] = value
            self.last_pids[index] = thread.process.id


class Semaphores:
    """The sets of one machine, by their ids."""

    def __init__(self) -> None:
        self.sets: dict[int, SemaphoreSet] = {}
        self.last_id = 0

    def find(self, set_id: int) -> SemaphoreSet:
        """Return a set, or raise EINVAL."""
        if set_id not in self.sets:
            raise failure(errno.EINVAL)
        return self.sets[set_id]

    def process_ended(self, process: Process) -> None:
        """Undo the operations that an exited process made with SEM_UNDO."""
        for semaphore_set in self.sets.values():
            for index in [index for owner, index in semaphore_set.undo if owner is process]:
                value = semaphore_set.values[index] + semaphore_set.undo.pop((process, index))
                semaphore_set.values[index] = min(max(value, 0), SEMVMX)
