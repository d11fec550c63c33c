"""Semaphores of System V (`sysvipc(7)`). The tracer holds them, because a real one would outlive its machine."""

import errno
import struct
from collections import Counter
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.traced.calls.handler import Int, NotSimulatedCallError, Outcome, handles
from simharness.processes.traced.instructions import USER_ID
from simharness.processes.traced.threads import Process, Thread, Waiting

_CREATE, _EXCLUSIVE, _NO_WAIT, _UNDO = 0o1000, 0o2000, 0o4000, 0x1000
_REMOVE, _SET_RIGHTS, _STATUS, _GET_PID, _GET_VALUE, _GET_ALL, _SET_VALUE, _SET_ALL = 0, 1, 2, 11, 12, 13, 16, 17
_MAX_VALUE, _MAX_SEMAPHORES, _MAX_OPERATIONS = 32_767, 32_000, 500
_STATUS_LAYOUT: Final = struct.Struct("=i5I24xq24xQ16x")
"""`struct semid_ds`: the key, four owners, the mode, the time of the last operation, and the number of semaphores."""
_Operations = list[tuple[int, int, int]]
"""The index of a semaphore, what is added to it, and flags."""


class SemaphoreSet:
    """Semaphores that one call can change together."""

    def __init__(self, key: int, count: int, mode: int) -> None:
        self.key, self.mode, self.used_s = key, mode, 0
        self.values, self.last_users = [0] * count, [0] * count
        self.undo: Counter[tuple[Process, int]] = Counter()
        """What the end of a process adds to a semaphore."""
        self.is_removed = False

    def blocking_flags(self, operations: _Operations) -> int | None:
        """Return the flags of the first operation that has to wait, or None."""
        values = {index: self.values[index] for index, _, _ in operations}
        for index, change, flags in operations:
            values[index] += change
            if values[index] < 0 or (values[index] and not change):
                return flags
        return None

    def assign(self, thread: Thread, values: dict[int, int]) -> None:
        """Store values by index, or raise ERANGE."""
        if not all(0 <= value <= _MAX_VALUE for value in values.values()):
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
                group.values[index] = min(max(group.values[index] + group.undo.pop((process, index)), 0), _MAX_VALUE)


@handles("semget")
def _semget(thread: Thread, key: Int, count: Int, flags: Int) -> Outcome:
    semaphores = thread.machine.semaphores
    for number, group in semaphores.sets.items():
        if key and group.key == key:
            is_refused = flags & _CREATE and flags & _EXCLUSIVE
            return -errno.EEXIST if is_refused else -errno.EINVAL if count > len(group.values) else number
    if key and not flags & _CREATE:
        return -errno.ENOENT
    if not 0 < count <= _MAX_SEMAPHORES:
        return -errno.EINVAL
    semaphores.last_id += 1
    semaphores.sets[semaphores.last_id] = SemaphoreSet(key, count, flags & 0o777)
    return semaphores.last_id


@handles("semop", "semtimedop")
def _semop(thread: Thread, number: Int, address: int, count: Int, timeout: int) -> Waiting[int]:
    group = thread.machine.semaphores.find(number)
    if not 0 < count <= _MAX_OPERATIONS:
        return -errno.E2BIG if count else -errno.EINVAL
    operations: _Operations = list(struct.iter_unpack("Hhh", thread.read(address, 6 * count)))
    if any(index >= len(group.values) for index, _, _ in operations):
        return -errno.EFBIG
    has_timeout = timeout and thread.call_name == "semtimedop"
    deadline_ns = thread.deadline_after(thread.read_time(timeout) if has_timeout else None)
    while (flags := group.blocking_flags(operations)) is not None:
        if flags & _NO_WAIT or not (
            yield from thread.suspend(
                deadline_ns, lambda: group.is_removed or group.blocking_flags(operations) is None, may_restart=False
            )
        ):
            return -errno.EAGAIN
        if group.is_removed:
            return -errno.EIDRM
    values = {index: group.values[index] for index, _, _ in operations}
    for index, change, _ in operations:
        values[index] += change
    group.assign(thread, values)
    for index, change, flags in operations:
        if flags & _UNDO:
            group.undo[thread.process, index] -= change
    group.used_s = thread.machine.wall_ns() // 1_000_000_000
    return 0


@handles("semctl")
def _semctl(thread: Thread, number: Int, index: Int, command: Int, argument: int) -> Outcome:
    group, command = thread.machine.semaphores.find(number), command & 0xFF
    count = len(group.values)
    if command in {_GET_PID, _GET_VALUE, _SET_VALUE} and not 0 <= index < count:
        return -errno.EINVAL
    if command in {_GET_PID, _GET_VALUE}:
        return (group.values if command == _GET_VALUE else group.last_users)[index]
    if command in {_SET_VALUE, _SET_ALL}:
        is_one = command == _SET_VALUE
        values = {index: argument & 0xFFFF_FFFF} if is_one else dict(enumerate(thread.unpack(f"{count}H", argument)))
        group.assign(thread, values)
        group.undo = Counter({owner: change for owner, change in group.undo.items() if owner[1] not in values})
    elif command == _GET_ALL:
        thread.pack(f"{count}H", argument, *group.values)
    elif command == _STATUS:
        thread.write(argument, _STATUS_LAYOUT.pack(group.key, *[USER_ID] * 4, group.mode, group.used_s, count))
    elif command == _SET_RIGHTS:
        group.mode = thread.unpack("20xH", argument)[0] & 0o777
    elif command == _REMOVE:
        thread.machine.semaphores.sets.pop(number).is_removed = True
    else:
        raise NotSimulatedCallError(f"semctl command {command}", errno.EINVAL)
    return 0
