"""Emulate `futex(2)` with wait queues in the tracer.

The kernel never sees these calls, so timeouts run in virtual time, and waiters wake in a
deterministic order: oldest first. The queues are in `machine.futexes`. A thread adds itself to a
queue in `_wait`, and removes itself when it next runs.
"""

import errno
import operator
import os
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import INT, INT_MAX, UINT, Int, as_uint
from simharness.processes.tracer.abi.futex import (
    FUTEX_BITSET_MATCH_ANY,
    FUTEX_CLOCK_REALTIME,
    FUTEX_CMP_REQUEUE,
    FUTEX_OP_ADD,
    FUTEX_OP_ANDN,
    FUTEX_OP_CMP_EQ,
    FUTEX_OP_CMP_GE,
    FUTEX_OP_CMP_GT,
    FUTEX_OP_CMP_LE,
    FUTEX_OP_CMP_LT,
    FUTEX_OP_CMP_NE,
    FUTEX_OP_OPARG_SHIFT,
    FUTEX_OP_OR,
    FUTEX_OP_SET,
    FUTEX_OP_XOR,
    FUTEX_OWNER_DIED,
    FUTEX_PRIVATE_FLAG,
    FUTEX_REQUEUE,
    FUTEX_WAIT,
    FUTEX_WAIT_BITSET,
    FUTEX_WAITERS,
    FUTEX_WAKE,
    FUTEX_WAKE_BITSET,
    FUTEX_WAKE_OP,
    decode_wake_operation,
)
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.threads import Process, SharedMap, Thread, Waiting

Key = tuple[Any, int]
"""Identifies a futex: (address space, address), or ((device, inode), offset) in shared memory."""
Queues = dict[Key, dict[Thread, int]]
"""The waiting threads of each futex, oldest first, with their bit sets."""

_WAKE_OPERATIONS: Final[dict[int, Callable[[int, int], int]]] = {
    FUTEX_OP_SET: lambda _, new: new,
    FUTEX_OP_ADD: operator.add,
    FUTEX_OP_OR: operator.or_,
    FUTEX_OP_ANDN: lambda old, new: old & ~new,
    FUTEX_OP_XOR: operator.xor,
}
_COMPARISONS: Final = {
    FUTEX_OP_CMP_EQ: operator.eq,
    FUTEX_OP_CMP_NE: operator.ne,
    FUTEX_OP_CMP_LT: operator.lt,
    FUTEX_OP_CMP_LE: operator.le,
    FUTEX_OP_CMP_GT: operator.gt,
    FUTEX_OP_CMP_GE: operator.ge,
}


def futex_key(process: Process, address: int, operation: int) -> Key:
    """Return the key of the futex at an address. Processes that share the memory get the same key."""
    if operation & FUTEX_PRIVATE_FLAG:
        return process.address_space, address
    was_cached = process.shared_maps is not None
    if process.shared_maps is None:
        process.shared_maps = _read_shared_maps(process)
    for start, end, file_id, file_offset in process.shared_maps:
        if start <= address < end:
            # The tracer does not see `munmap`, so a cached mapping may be gone.
            if was_cached and not _is_mapped(process, start, end):
                process.shared_maps = None
                return futex_key(process, address, operation)
            return file_id, file_offset + address - start
    return process.address_space, address


def _read_shared_maps(process: Process) -> list[SharedMap]:
    shared_maps = []
    for line in process.read_file("maps").splitlines():
        address_range, permissions, offset, device, inode, *_ = line.split()
        if permissions.endswith(b"s"):
            start, end = (int(number, 16) for number in address_range.split(b"-"))
            shared_maps.append(SharedMap(start, end, (device, inode), int(offset, 16)))
    return shared_maps


def _is_mapped(process: Process, start: int, end: int) -> bool:
    return os.access(f"map_files/{start:x}-{end:x}", os.F_OK, dir_fd=process.directory, follow_symlinks=False)


def _wake(thread: Thread, key: Key, count: int, bits: int = FUTEX_BITSET_MATCH_ANY) -> int:
    """Wake up to `count` waiters whose bit set overlaps `bits`, and return how many were woken."""
    queue = thread.machine.futexes.get(key)
    if not queue:
        return 0
    # A thread that was already woken stays in the queue until it runs, but has no `wait`.
    waiters = [waiter for waiter, waiter_bits in queue.items() if waiter_bits & bits and waiter.wait is not None]
    # Linux wakes one waiter even if the count is 0.
    woken = waiters[: max(count, 1)]
    for waiter in woken:
        thread.machine.scheduler.wake(waiter)
    return len(woken)


def wake_joiner(thread: Thread) -> None:
    """Wake a thread that is joining this exiting thread, as CLONE_CHILD_CLEARTID promises."""
    _wake(thread, futex_key(thread.process, thread.clear_tid_address, 0), 1)


@handles("futex")
def _futex(
    thread: Thread, address: int, operation: Int, value: Int, timeout_at: int, address2: int, value3: Int
) -> HandlerResult:
    """Dispatch a futex command.

    `value` is the expected value for a wait, and the number of threads for a wake. `value3` is a
    bit set, the expected value for a requeue, or the encoded operation for FUTEX_WAKE_OP.
    """
    command = operation & ~(FUTEX_PRIVATE_FLAG | FUTEX_CLOCK_REALTIME)
    key = futex_key(thread.process, address, operation)
    if command in {FUTEX_WAKE, FUTEX_WAKE_BITSET}:
        return _wake(thread, key, value, value3 if command == FUTEX_WAKE_BITSET else FUTEX_BITSET_MATCH_ANY)
    if command in {FUTEX_WAIT, FUTEX_WAIT_BITSET}:
        if INT.read(thread, address) != value:
            return -errno.EAGAIN
        timeout_ns = thread.read_time(timeout_at) if timeout_at else None
        if timeout_ns is not None and command == FUTEX_WAIT_BITSET:  # an absolute time
            timeout_ns -= (
                thread.machine.wall_ns() if operation & FUTEX_CLOCK_REALTIME else thread.machine.scheduler.now_ns
            )
        bits = value3 if command == FUTEX_WAIT_BITSET else FUTEX_BITSET_MATCH_ANY
        deadline_ns = thread.deadline_after(timeout_ns)
        if value & FUTEX_WAITERS and not operation & FUTEX_PRIVATE_FLAG:
            return _wait_for_owner(thread, address, value, bits, deadline_ns)
        return _wait(thread, key, bits, deadline_ns)
    if command in {FUTEX_REQUEUE, FUTEX_CMP_REQUEUE}:
        if command == FUTEX_CMP_REQUEUE and INT.read(thread, address) != value3:
            return -errno.EAGAIN
        # Wake all waiters instead of moving them. They must tolerate spurious wake-ups anyway.
        return _wake(thread, key, INT_MAX)
    if command == FUTEX_WAKE_OP:
        woken = _wake(thread, key, value)
        if _change_and_compare(thread, address2, value3):
            # In this operation, the argument for the timeout holds the second count.
            woken += _wake(thread, futex_key(thread.process, address2, operation), timeout_at & INT_MAX)
        return woken
    raise NotSimulatedCallError("futex with priority inheritance")


def _change_and_compare(thread: Thread, address: int, code: int) -> bool:
    """Apply the operation of FUTEX_WAKE_OP to a word. Return whether its old value passes the test."""
    change, operand, comparison, reference = decode_wake_operation(code)
    if change & FUTEX_OP_OPARG_SHIFT:
        change = change & ~FUTEX_OP_OPARG_SHIFT
        operand = 1 << operand
    if change not in _WAKE_OPERATIONS or comparison not in _COMPARISONS:
        raise failure(errno.ENOSYS)
    old = INT.read(thread, address)
    UINT.store(thread, address, as_uint(_WAKE_OPERATIONS[change](old, operand)))
    return bool(_COMPARISONS[comparison](old, reference))


def _wait_for_owner(thread: Thread, address: int, value: int, bits: int, deadline_ns: int | None) -> Waiting[int]:
    """Wait on a futex that may be a robust mutex, and release the mutex if its owner dies.

    Linux normally does this, but the futex holds a virtual thread id that it does not recognise.
    """
    has_ended = partial(thread.machine.processes.has_ended, as_uint(value) & ~FUTEX_WAITERS)
    result = yield from _wait(thread, futex_key(thread.process, address, 0), bits, deadline_ns, has_ended)
    if has_ended() and INT.read(thread, address) == value:
        UINT.store(thread, address, FUTEX_WAITERS | FUTEX_OWNER_DIED)
    return result


def _wait(
    thread: Thread, key: Key, bits: int, deadline_ns: int | None, is_ready: Callable[[], bool] | None = None
) -> Waiting[int]:
    queues = thread.machine.futexes
    queue = queues.setdefault(key, {})
    queue[thread] = bits
    try:
        is_woken = yield from thread.suspend(deadline_ns, is_ready)
    finally:
        del queue[thread]
        # Restoring a snapshot may have moved the queue to a new key during the wait.
        if not queue and queues.get(key) is queue:
            del queues[key]
    return 0 if is_woken else -errno.ETIMEDOUT
