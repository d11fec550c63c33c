"""Futexes (`futex(2)`), as queues of the tracer."""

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
from simharness.processes.tracer.threads import Process, Thread, Waiting

Key = tuple[Any, int]
"""An address space and an address, or a shared file and an offset."""
Queues = dict[Key, dict[Thread, int]]
"""The waiting threads of each futex, oldest first, with their bit sets."""

_CHANGES: Final[dict[int, Callable[[int, int], int]]] = {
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
    """Return the futex that an address names."""
    if not operation & FUTEX_PRIVATE_FLAG:
        is_cached = process.shared_maps is not None
        if process.shared_maps is None:
            process.shared_maps = []
            for line in process.read_file("maps").splitlines():
                span, rights, offset, *file = line.split()
                if rights.endswith(b"s"):
                    start, end = (int(number, 16) for number in span.split(b"-"))
                    process.shared_maps.append((start, end, tuple(file[:2]), int(offset, 16)))
        for start, end, file_id, file_offset in process.shared_maps:
            if start <= address < end:
                if is_cached and not _is_mapped(process, start, end):  # `munmap` has no stop
                    process.shared_maps = None
                    return futex_key(process, address, operation)
                return file_id, file_offset + address - start
    return process.address_space, address


def _is_mapped(process: Process, start: int, end: int) -> bool:
    return os.access(f"map_files/{start:x}-{end:x}", os.F_OK, dir_fd=process.directory, follow_symlinks=False)


def _wake(thread: Thread, key: Key, count: int, bits: int = FUTEX_BITSET_MATCH_ANY) -> int:
    queue = thread.machine.futexes.get(key)
    if not queue:
        return 0
    waiters = [waiter for waiter, its_bits in queue.items() if its_bits & bits and waiter.wait is not None]
    woken = waiters[: max(count, 1)]  # Linux looks at the count only after it has woken one
    for waiter in woken:
        thread.machine.scheduler.wake(waiter)
    return len(woken)


def wake_joiner(thread: Thread) -> None:
    """Wake a thread that waits for the end of this one."""
    _wake(thread, futex_key(thread.process, thread.clear_tid_address, 0), 1)


@handles("futex")
def _futex(
    thread: Thread, address: int, operation: Int, value: Int, timeout: int, other: int, extra: Int
) -> HandlerResult:
    command, key = (
        operation & ~(FUTEX_PRIVATE_FLAG | FUTEX_CLOCK_REALTIME),
        futex_key(thread.process, address, operation),
    )
    if command in {FUTEX_WAKE, FUTEX_WAKE_BITSET}:
        return _wake(thread, key, value, extra if command == FUTEX_WAKE_BITSET else FUTEX_BITSET_MATCH_ANY)
    if command in {FUTEX_WAIT, FUTEX_WAIT_BITSET}:
        if INT.read(thread, address) != value:
            return -errno.EAGAIN
        timeout_ns = thread.read_time(timeout) if timeout else None
        if timeout_ns is not None and command == FUTEX_WAIT_BITSET:  # an absolute time
            timeout_ns -= (
                thread.machine.wall_ns() if operation & FUTEX_CLOCK_REALTIME else thread.machine.scheduler.now_ns
            )
        bits, deadline_ns = (
            extra if command == FUTEX_WAIT_BITSET else FUTEX_BITSET_MATCH_ANY,
            thread.deadline_after(timeout_ns),
        )
        if value & FUTEX_WAITERS and not operation & FUTEX_PRIVATE_FLAG:
            return _wait_for_owner(thread, address, value, bits, deadline_ns)
        return _wait(thread, key, bits, deadline_ns)
    if command in {FUTEX_REQUEUE, FUTEX_CMP_REQUEUE}:
        if command == FUTEX_CMP_REQUEUE and INT.read(thread, address) != extra:
            return -errno.EAGAIN
        return _wake(thread, key, INT_MAX)  # a waiter must expect spurious wake-ups anyway
    if command == FUTEX_WAKE_OP:
        woken = _wake(thread, key, value)
        if _change_and_compare(thread, other, extra):
            # In this operation, the argument for the timeout holds the second count.
            woken += _wake(thread, futex_key(thread.process, other, operation), timeout & INT_MAX)
        return woken
    raise NotSimulatedCallError("futex with priority inheritance")


def _change_and_compare(thread: Thread, address: int, code: int) -> bool:
    change, operand, comparison, reference = decode_wake_operation(code)
    if change & FUTEX_OP_OPARG_SHIFT:
        change, operand = change & ~FUTEX_OP_OPARG_SHIFT, 1 << operand
    if change not in _CHANGES or comparison not in _COMPARISONS:
        raise failure(errno.ENOSYS)
    old = INT.read(thread, address)
    UINT.store(thread, address, as_uint(_CHANGES[change](old, operand)))
    return bool(_COMPARISONS[comparison](old, reference))


def _wait_for_owner(thread: Thread, address: int, value: int, bits: int, deadline_ns: int | None) -> Waiting[int]:
    """Wait for what may be a robust mutex. Linux would release it at the end of its owner, but does not know that id."""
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
        if not queue and queues.get(key) is queue:  # in a copy of the machine, shared memory has other keys
            del queues[key]
    return 0 if is_woken else -errno.ETIMEDOUT
