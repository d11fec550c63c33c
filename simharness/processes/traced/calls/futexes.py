"""Futexes (`futex(2)`), as queues of the tracer."""

import errno
import operator
import os
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from simharness.processes.net.errors import failure
from simharness.processes.traced.calls.handler import Int, NotSimulatedCallError, Outcome, handles
from simharness.processes.traced.threads import Process, Thread, Waiting

Key = tuple[Any, int]
"""An address space and an address, or a shared file and an offset."""
Queues = dict[Key, dict[Thread, int]]
"""The waiting threads of each futex, oldest first, with their bit sets."""

_WAIT, _WAKE, _REQUEUE, _COMPARE_REQUEUE, _WAKE_OPERATION, _WAIT_BITS, _WAKE_BITS = 0, 1, 3, 4, 5, 9, 10
_PRIVATE, _WALL_CLOCK = 128, 256
_ALL: Final = (1 << 31) - 1
_HAS_WAITERS, _OWNER_DIED = 1 << 31, 1 << 30
"""Bits of a robust mutex. The others are the id of its owner."""
_CHANGES: Final = (lambda _, new: new, operator.add, operator.or_, lambda old, new: old & ~new, operator.xor)
_COMPARISONS: Final = (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge)


def _key(process: Process, address: int, operation: int) -> Key:
    if not operation & _PRIVATE:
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
                    return _key(process, address, operation)
                return file_id, file_offset + address - start
    return process.address_space, address


def _is_mapped(process: Process, start: int, end: int) -> bool:
    return os.access(f"map_files/{start:x}-{end:x}", os.F_OK, dir_fd=process.directory, follow_symlinks=False)


def _wake(thread: Thread, key: Key, count: int, bits: int = -1) -> int:
    queue = thread.machine.futexes.get(key)
    if not queue:
        return 0
    woken = [waiter for waiter, its_bits in queue.items() if its_bits & bits and waiter.wait is not None][
        : max(count, 1)
    ]
    for waiter in woken:
        thread.machine.scheduler.wake(waiter)
    return len(woken)


def wake_joiner(thread: Thread) -> None:
    """Wake a thread that waits for the end of this one."""
    _wake(thread, _key(thread.process, thread.clear_tid_address, 0), 1)


@handles("futex")
def _futex(thread: Thread, address: int, operation: Int, value: Int, timeout: int, other: int, extra: Int) -> Outcome:
    command, key = operation & ~(_PRIVATE | _WALL_CLOCK), _key(thread.process, address, operation)
    if command in {_WAKE, _WAKE_BITS}:
        return _wake(thread, key, value, extra if command == _WAKE_BITS else -1)
    if command in {_WAIT, _WAIT_BITS}:
        if thread.unpack("i", address)[0] != value:
            return -errno.EAGAIN
        timeout_ns = thread.read_time(timeout) if timeout else None
        if timeout_ns is not None and command == _WAIT_BITS:  # an absolute time
            timeout_ns -= thread.machine.wall_ns() if operation & _WALL_CLOCK else thread.machine.scheduler.now_ns
        bits, deadline_ns = extra if command == _WAIT_BITS else -1, thread.deadline_after(timeout_ns)
        if value < 0 and not operation & _PRIVATE:
            return _wait_for_owner(thread, address, value, bits, deadline_ns)
        return _wait(thread, key, bits, deadline_ns)
    if command in {_REQUEUE, _COMPARE_REQUEUE}:
        if command == _COMPARE_REQUEUE and thread.unpack("i", address)[0] != extra:
            return -errno.EAGAIN
        return _wake(thread, key, _ALL)  # a waiter must expect spurious wake-ups anyway
    if command == _WAKE_OPERATION:
        woken = _wake(thread, key, value)
        if _change_and_compare(thread, other, extra):
            woken += _wake(thread, _key(thread.process, other, operation), timeout & _ALL)
        return woken
    raise NotSimulatedCallError("futex with priority inheritance")


def _change_and_compare(thread: Thread, address: int, code: int) -> bool:
    change, comparison, operand, reference = code >> 28 & 15, code >> 24 & 15, code >> 12 & 0xFFF, code & 0xFFF
    if change & 7 >= len(_CHANGES) or comparison >= len(_COMPARISONS):
        raise failure(errno.ENOSYS)
    (old,) = thread.unpack("i", address)
    thread.pack("I", address, _CHANGES[change & 7](old, 1 << operand if change & 8 else operand) & 0xFFFF_FFFF)
    return bool(_COMPARISONS[comparison](old, reference))


def _wait_for_owner(thread: Thread, address: int, value: int, bits: int, deadline_ns: int | None) -> Waiting[int]:
    """Wait for what may be a robust mutex. Linux would release it at the end of its owner, but does not know that id."""
    has_ended = partial(thread.machine.processes.has_ended, value + _HAS_WAITERS)
    result = yield from _wait(thread, _key(thread.process, address, 0), bits, deadline_ns, has_ended)
    if has_ended() and thread.unpack("i", address)[0] == value:
        thread.pack("I", address, _HAS_WAITERS | _OWNER_DIED)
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
        if not queue:
            del queues[key]
    return 0 if is_woken else -errno.ETIMEDOUT
