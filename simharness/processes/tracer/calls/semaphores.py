"""Emulate System V semaphores (`sysvipc(7)`): `semget`, `semop` and `semctl`.

The semaphores exist only in the tracer, because a real one would outlive its simulated machine.
"""

import errno
from collections import Counter
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import USHORT, Int, as_uint
from simharness.processes.tracer.abi.ipc import (
    IPC_64,
    IPC_CREAT,
    IPC_EXCL,
    IPC_NOWAIT,
    IPC_PRIVATE,
    IPC_RMID,
    IPC_SET,
    IPC_STAT,
    IpcPerm,
)
from simharness.processes.tracer.abi.native import SemidDs
from simharness.processes.tracer.abi.sem import (
    GETALL,
    GETPID,
    GETVAL,
    SEM_UNDO,
    SEMMSL,
    SEMOPM,
    SEMVMX,
    SETALL,
    SETVAL,
    SemBuf,
)
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.calls.shared_memory import owned_by_user
from simharness.processes.tracer.threads import Process, Thread, Waiting

_PERMISSION_BITS: Final = 0o777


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
        self.last_operation_s = thread.machine.wall_ns() // 1_000_000_000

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
            self.last_pids[index] = thread.machine.processes.virtual_id(thread.process.pid)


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


@handles("semget")
def _semget(thread: Thread, key: Int, count: Int, flags: Int) -> HandlerResult:
    semaphores = thread.machine.semaphores
    for set_id, semaphore_set in semaphores.sets.items():
        if key != IPC_PRIVATE and semaphore_set.key == key:
            if flags & IPC_CREAT and flags & IPC_EXCL:
                return -errno.EEXIST
            if count > len(semaphore_set.values):
                return -errno.EINVAL
            return set_id
    if key != IPC_PRIVATE and not flags & IPC_CREAT:
        return -errno.ENOENT
    if not 0 < count <= SEMMSL:
        return -errno.EINVAL
    semaphores.last_id += 1
    semaphores.sets[semaphores.last_id] = SemaphoreSet(key, count, flags & _PERMISSION_BITS)
    return semaphores.last_id


@handles("semop", "semtimedop")
def _semop(thread: Thread, set_id: Int, address: int, count: Int, timeout_at: int) -> Waiting[int]:
    semaphore_set = thread.machine.semaphores.find(set_id)
    if not 0 < count <= SEMOPM:
        return -errno.E2BIG if count else -errno.EINVAL
    operations = SemBuf.read_array(thread, address, count)
    if any(operation.num >= len(semaphore_set.values) for operation in operations):
        return -errno.EFBIG
    has_timeout = timeout_at and thread.call_name == "semtimedop"
    deadline_ns = thread.deadline_after(thread.read_time(timeout_at) if has_timeout else None)
    while (flags := semaphore_set.blocking_flags(operations)) is not None:
        if flags & IPC_NOWAIT:
            return -errno.EAGAIN
        # Linux never restarts `semop` after a signal handler, even with SA_RESTART.
        is_woken = yield from thread.suspend(
            deadline_ns,
            lambda: semaphore_set.is_removed or semaphore_set.blocking_flags(operations) is None,
            may_restart=False,
        )
        if not is_woken:
            return -errno.EAGAIN
        if semaphore_set.is_removed:
            return -errno.EIDRM
    semaphore_set.apply(thread, operations)
    return 0


@handles("semctl")
def _semctl(thread: Thread, set_id: Int, index: Int, command: Int, argument: int) -> HandlerResult:
    semaphore_set = thread.machine.semaphores.find(set_id)
    command = command & ~IPC_64
    count = len(semaphore_set.values)
    if command in {GETPID, GETVAL, SETVAL} and not 0 <= index < count:
        return -errno.EINVAL
    if command == GETVAL:
        return semaphore_set.values[index]
    if command == GETPID:
        return semaphore_set.last_pids[index]
    if command == SETVAL:
        semaphore_set.overwrite(thread, {index: as_uint(argument)})
    elif command == SETALL:
        values = USHORT.read_array(thread, argument, count)
        semaphore_set.overwrite(thread, dict(enumerate(values)))
    elif command == GETALL:
        USHORT.store_array(thread, argument, semaphore_set.values)
    elif command == IPC_STAT:
        SemidDs(
            perm=owned_by_user(semaphore_set.key, semaphore_set.mode), otime=semaphore_set.last_operation_s, nsems=count
        ).write(thread, argument)
    elif command == IPC_SET:
        semaphore_set.mode = IpcPerm.read(thread, argument).mode & _PERMISSION_BITS
    elif command == IPC_RMID:
        thread.machine.semaphores.sets.pop(set_id).is_removed = True
    else:
        raise NotSimulatedCallError(f"semctl command {command}", errno.EINVAL)
    return 0
