"""Semaphores of System V (`sysvipc(7)`). The tracer holds them, because a real one would outlive its machine."""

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

_PERMISSIONS: Final = 0o777


class SemaphoreSet:
    """Semaphores that one call can change together."""

    def __init__(self, key: int, count: int, mode: int) -> None:
        self.key, self.mode, self.used_s = key, mode, 0
        self.values, self.last_users = [0] * count, [0] * count
        self.undo: Counter[tuple[Process, int]] = Counter()
        """What the end of a process adds to a semaphore."""
        self.is_removed = False

    def blocking_flags(self, operations: list[SemBuf]) -> int | None:
        """Return the flags of the first operation that has to wait, or None."""
        values = {operation.num: self.values[operation.num] for operation in operations}
        for operation in operations:
            value = values[operation.num] = values[operation.num] + operation.op
            if value < 0 or (value and not operation.op):  # adding 0 means to wait for the value 0
                return operation.flg
        return None

    def assign(self, thread: Thread, values: dict[int, int]) -> None:
        """Store values by index, or raise ERANGE."""
        if not all(0 <= value <= SEMVMX for value in values.values()):
            raise failure(errno.ERANGE)
        for index, value in values.items():
            self.values[index], self.last_users[index] = value, thread.machine.processes.virtual_id(thread.process.pid)


class Semaphores:
    """The sets of one machine, by their ids."""

    def __init__(self) -> None:
        self.sets: dict[int, SemaphoreSet] = {}
        self.last_id = 0

    def find(self, number: int) -> SemaphoreSet:
        """Return a set, or raise EINVAL."""
        if number not in self.sets:
            raise failure(errno.EINVAL)
        return self.sets[number]

    def process_ended(self, process: Process) -> None:
        """Take back the operations of a process that have SEM_UNDO."""
        for group in self.sets.values():
            for index in [index for owner, index in group.undo if owner is process]:
                group.values[index] = min(max(group.values[index] + group.undo.pop((process, index)), 0), SEMVMX)


@handles("semget")
def _semget(thread: Thread, key: Int, count: Int, flags: Int) -> HandlerResult:
    semaphores = thread.machine.semaphores
    for number, group in semaphores.sets.items():
        if key != IPC_PRIVATE and group.key == key:
            is_refused = flags & IPC_CREAT and flags & IPC_EXCL
            return -errno.EEXIST if is_refused else -errno.EINVAL if count > len(group.values) else number
    if key != IPC_PRIVATE and not flags & IPC_CREAT:
        return -errno.ENOENT
    if not 0 < count <= SEMMSL:
        return -errno.EINVAL
    semaphores.last_id += 1
    semaphores.sets[semaphores.last_id] = SemaphoreSet(key, count, flags & _PERMISSIONS)
    return semaphores.last_id


@handles("semop", "semtimedop")
def _semop(thread: Thread, number: Int, address: int, count: Int, timeout: int) -> Waiting[int]:
    group = thread.machine.semaphores.find(number)
    if not 0 < count <= SEMOPM:
        return -errno.E2BIG if count else -errno.EINVAL
    operations = SemBuf.read_array(thread, address, count)
    if any(operation.num >= len(group.values) for operation in operations):
        return -errno.EFBIG
    has_timeout = timeout and thread.call_name == "semtimedop"
    deadline_ns = thread.deadline_after(thread.read_time(timeout) if has_timeout else None)
    while (flags := group.blocking_flags(operations)) is not None:
        if flags & IPC_NOWAIT or not (
            yield from thread.suspend(
                deadline_ns, lambda: group.is_removed or group.blocking_flags(operations) is None, may_restart=False
            )
        ):
            return -errno.EAGAIN
        if group.is_removed:
            return -errno.EIDRM
    values = {operation.num: group.values[operation.num] for operation in operations}
    for operation in operations:
        values[operation.num] += operation.op
    group.assign(thread, values)
    for operation in operations:
        if operation.flg & SEM_UNDO:
            group.undo[thread.process, operation.num] -= operation.op
    group.used_s = thread.machine.wall_ns() // 1_000_000_000
    return 0


@handles("semctl")
def _semctl(thread: Thread, number: Int, index: Int, command: Int, argument: int) -> HandlerResult:
    group, command = thread.machine.semaphores.find(number), command & ~IPC_64
    count = len(group.values)
    if command in {GETPID, GETVAL, SETVAL} and not 0 <= index < count:
        return -errno.EINVAL
    if command in {GETPID, GETVAL}:
        return (group.values if command == GETVAL else group.last_users)[index]
    if command in {SETVAL, SETALL}:
        is_one = command == SETVAL
        values = {index: as_uint(argument)} if is_one else dict(enumerate(USHORT.read_array(thread, argument, count)))
        group.assign(thread, values)
        group.undo = Counter({owner: change for owner, change in group.undo.items() if owner[1] not in values})
    elif command == GETALL:
        USHORT.store_array(thread, argument, group.values)
    elif command == IPC_STAT:
        SemidDs(perm=owned_by_user(group.key, group.mode), otime=group.used_s, nsems=count).write(thread, argument)
    elif command == IPC_SET:
        group.mode = IpcPerm.read(thread, argument).mode & _PERMISSIONS
    elif command == IPC_RMID:
        thread.machine.semaphores.sets.pop(number).is_removed = True
    else:
        raise NotSimulatedCallError(f"semctl command {command}", errno.EINVAL)
    return 0
