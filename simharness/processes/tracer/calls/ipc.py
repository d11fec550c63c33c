"""Handle the calls for System V semaphores and shared memory. The objects are in `tracer/ipc.py`."""

import errno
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
from simharness.processes.tracer.abi.sem import GETALL, GETPID, GETVAL, SEMMSL, SEMOPM, SETALL, SETVAL, SemBuf
from simharness.processes.tracer.abi.shm import SHM_HUGETLB, ShmidDs
from simharness.processes.tracer.call_results import NotSimulatedCallError
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.ipc import SEGMENT_MODE, SemaphoreSet, owned_by_user
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import HandlerResult, Thread, Waiting

_PERMISSION_BITS: Final = 0o777


@handles("semget")
def _semget(machine: Machine, _thread: Thread, key: Int, count: Int, flags: Int) -> HandlerResult:
    semaphores = machine.semaphores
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
def _semop(machine: Machine, thread: Thread, set_id: Int, address: int, count: Int, timeout_at: int) -> Waiting[int]:
    semaphore_set = machine.semaphores.find(set_id)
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
def _semctl(machine: Machine, thread: Thread, set_id: Int, index: Int, command: Int, argument: int) -> HandlerResult:
    semaphore_set = machine.semaphores.find(set_id)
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
        machine.semaphores.sets.pop(set_id).is_removed = True
    else:
        raise NotSimulatedCallError(f"semctl command {command}", errno.EINVAL)
    return 0


@handles("shmget")
def _shmget(machine: Machine, _thread: Thread, key: Int, size: int, flags: Int) -> HandlerResult:
    memory = machine.shared_memory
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
def _shmat(machine: Machine, thread: Thread, segment_id: Int) -> HandlerResult:
    thread.process.shared_maps = None  # invalidate the cache of `futexes.futex_key`
    return thread.run(machine.shared_memory.segment(segment_id).real_id)


@handles("shmctl")
def _shmctl(machine: Machine, thread: Thread, segment_id: Int, command: Int, address: int) -> HandlerResult:
    memory = machine.shared_memory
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
    ShmidDs(perm=owned_by_user(segment.key, SEGMENT_MODE), segsz=segment.size, nattch=attachments).write(
        thread, address
    )
    return 0
