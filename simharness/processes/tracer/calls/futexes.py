"""Emulate `futex(2)` with wait queues in the tracer.

The kernel never sees these calls, so timeouts run in virtual time, and waiters wake in a
deterministic order: oldest first. The queues are in `machine.futexes`. A thread adds itself to a
queue in `_wait`, and removes itself when it next runs.
"""

import errno
import operator
from collections.abc import Callable
from functools import partial
from typing import Final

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
from simharness.processes.tracer.call_results import NotSimulatedCallError
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.futexes import Key, futex_key, wake
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import HandlerResult, Thread, Waiting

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


@handles("futex")
def _futex(
    machine: Machine,
    thread: Thread,
    address: int,
    operation: Int,
    value: Int,
    timeout_at: int,
    address2: int,
    value3: Int,
) -> HandlerResult:
    """Dispatch a futex command.

    `value` is the expected value for a wait, and the number of threads for a wake. `value3` is a
    bit set, the expected value for a requeue, or the encoded operation for FUTEX_WAKE_OP.
    """
    command = operation & ~(FUTEX_PRIVATE_FLAG | FUTEX_CLOCK_REALTIME)
    key = futex_key(thread.process, address, operation)
    if command in {FUTEX_WAKE, FUTEX_WAKE_BITSET}:
        return wake(machine.futexes, key, value, value3 if command == FUTEX_WAKE_BITSET else FUTEX_BITSET_MATCH_ANY)
    if command in {FUTEX_WAIT, FUTEX_WAIT_BITSET}:
        if INT.read(thread, address) != value:
            return -errno.EAGAIN
        timeout_ns = thread.read_time(timeout_at) if timeout_at else None
        if timeout_ns is not None and command == FUTEX_WAIT_BITSET:  # an absolute time
            timeout_ns -= thread.scheduler.wall_ns() if operation & FUTEX_CLOCK_REALTIME else thread.scheduler.now_ns
        bits = value3 if command == FUTEX_WAIT_BITSET else FUTEX_BITSET_MATCH_ANY
        deadline_ns = thread.deadline_after(timeout_ns)
        if value & FUTEX_WAITERS and not operation & FUTEX_PRIVATE_FLAG:
            return _wait_for_owner(machine, thread, address, value, bits, deadline_ns)
        return _wait(machine, thread, key, bits, deadline_ns)
    if command in {FUTEX_REQUEUE, FUTEX_CMP_REQUEUE}:
        if command == FUTEX_CMP_REQUEUE and INT.read(thread, address) != value3:
            return -errno.EAGAIN
        # Wake all waiters instead of moving them. They must tolerate spurious wake-ups anyway.
        return wake(machine.futexes, key, INT_MAX)
    if command == FUTEX_WAKE_OP:
        woken = wake(machine.futexes, key, value)
        if _change_and_compare(thread, address2, value3):
            # In this operation, the argument for the timeout holds the second count.
            woken += wake(machine.futexes, futex_key(thread.process, address2, operation), timeout_at & INT_MAX)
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


def _wait_for_owner(
    machine: Machine, thread: Thread, address: int, value: int, bits: int, deadline_ns: int | None
) -> Waiting[int]:
    """Wait on a futex that may be a robust mutex, and release the mutex if its owner dies.

    Linux normally does this, but the futex holds a virtual thread id that it does not recognise.
    """
    has_ended = partial(machine.processes.has_ended, as_uint(value) & ~FUTEX_WAITERS)
    result = yield from _wait(machine, thread, futex_key(thread.process, address, 0), bits, deadline_ns, has_ended)
    if has_ended() and INT.read(thread, address) == value:
        UINT.store(thread, address, FUTEX_WAITERS | FUTEX_OWNER_DIED)
    return result


def _wait(
    machine: Machine,
    thread: Thread,
    key: Key,
    bits: int,
    deadline_ns: int | None,
    is_ready: Callable[[], bool] | None = None,
) -> Waiting[int]:
    queues = machine.futexes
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
