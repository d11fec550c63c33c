"""The wait queues of a machine's futexes. `calls/futexes.py` handles the system call."""

import os
from typing import Any

from simharness.processes.tracer.abi.futex import FUTEX_BITSET_MATCH_ANY, FUTEX_PRIVATE_FLAG
from simharness.processes.tracer.threads import Process, SharedMap, Thread

Key = tuple[Any, int]
"""Identifies a futex: (address space, address), or ((device, inode), offset) in shared memory."""
Queues = dict[Key, dict[Thread, int]]
"""The waiting threads of each futex, oldest first, with their bit sets."""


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


def wake(queues: Queues, key: Key, count: int, bits: int = FUTEX_BITSET_MATCH_ANY) -> int:
    """Wake up to `count` waiters whose bit set overlaps `bits`, and return how many were woken."""
    queue = queues.get(key)
    if not queue:
        return 0
    # A thread that was already woken stays in the queue until it runs, but has no `wait`.
    waiters = [waiter for waiter, waiter_bits in queue.items() if waiter_bits & bits and waiter.wait is not None]
    # Linux wakes one waiter even if the count is 0.
    woken = waiters[: max(count, 1)]
    for waiter in woken:
        waiter.scheduler.wake(waiter)
    return len(woken)


def wake_joiner(queues: Queues, thread: Thread) -> None:
    """Wake a thread that is joining this exiting thread, as CLONE_CHILD_CLEARTID promises."""
    wake(queues, futex_key(thread.process, thread.clear_tid_address, 0), 1)
