"""Freeze a traced process for a snapshot, and copy it by making it fork.

The frozen process, the *original*, never runs its own code again. The tracer only injects system
calls into it with `call_in`. `fork` copies a single thread and skips memory that the program has
excluded with `madvise`, so this module makes up for both. Files are left to `open_files.py`.
"""

import os
import re
import signal
from typing import Final, NamedTuple

from simharness.processes.tracer.abi.mman import MADV_DOFORK, MADV_DONTFORK, MADV_KEEPONFORK, MADV_WIPEONFORK
from simharness.processes.tracer.abi.native import SCRATCH_ADDRESS
from simharness.processes.tracer.abi.sched import (
    CLONE_FILES,
    CLONE_FS,
    CLONE_PARENT,
    CLONE_SIGHAND,
    CLONE_SYSVSEM,
    CLONE_THREAD,
    CLONE_VM,
)
from simharness.processes.tracer.instructions import SCRATCH_BYTES
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.snapshots.frozen_threads import FrozenThread
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError, call_in
from simharness.processes.tracer.snapshots.parking import park, prepare_to_park, unpark
from simharness.processes.tracer.threads import Process

_THREAD_FLAGS: Final = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD | CLONE_SYSVSEM
_ADVICE: Final = {b"dc": (MADV_DONTFORK, MADV_DOFORK), b"wf": (MADV_WIPEONFORK, MADV_KEEPONFORK)}
"""The smaps flags that exclude memory from `fork`, with the advice that sets and clears each."""
_DROPPABLE: Final = b"dp"
"""The smaps flag for MAP_DROPPABLE. `fork` wipes such memory, and no advice prevents that."""
_ADDRESS_RANGE: Final = re.compile(rb"^([0-9a-f]+)-([0-9a-f]+) ", re.MULTILINE)


class _ForkAdvice(NamedTuple):
    """Memory that is excluded from `fork`. Cryptographic libraries use this to detect a fork.

    `exclude` and `include` are the `madvise` values that turn the exclusion on and off.
    """

    start: int
    size: int
    exclude: int
    include: int


class FrozenProcess:
    """The saved state of one process, apart from its files.

    The constructor only reads. `FrozenMachines` then calls `take_over` and `park` once, followed by
    `fork` and `finish_copy` for each run from the snapshot.

    Raises:
        CannotCopyError: If the process cannot be copied exactly.
    """

    def __init__(self, machine: Machine, process: Process) -> None:
        # A thread that calls `vfork` stays inside the kernel until it is next scheduled.
        # `call_address` is 0 between `execve` and the new program's first system call.
        in_vfork = any(thread.call and thread.call_name in {"clone", "vfork"} for thread in process.threads)
        if in_vfork or not process.call_address:
            raise CannotCopyError(f"{process.name} is in the middle of starting a program")
        if process.has_unusual_sharing:
            raise CannotCopyError(f"{process.name} uses `clone` for something between a thread and a process")
        self.process = process
        self._process_table = machine.processes
        self._main = process.threads[0]
        self._threads = [FrozenThread(machine, thread) for thread in process.threads]
        self._advice = _read_fork_advice(process)
        # Injected calls overwrite the scratch memory.
        self._scratch = self._main.read(SCRATCH_ADDRESS, SCRATCH_BYTES)

    def take_over(self) -> None:
        """Prepare the original for `call_in` and `fork`. It cannot be resumed afterwards."""
        for thread in self._threads:
            thread.take_over()
        for advice in self._advice:
            call_in(self._main, "madvise", advice.start, advice.size, advice.include)
        prepare_to_park(self._main)

    def park(self) -> None:
        """Detach from the stopped original, so that a fork of the tracer can attach to it."""
        for thread in self.process.threads:
            park(thread)

    def fork(self) -> None:
        """Create a single-threaded copy that accepts `call_in`, and point `self.process` at it."""
        main = self._main
        unpark(main)
        os.sched_setaffinity(main.tid, os.sched_getaffinity(0))
        pid = call_in(main, "clone", CLONE_PARENT | signal.SIGCHLD, 0)
        park(main)
        self._process_table.replace_thread(main, pid)
        self.process.replace_by_copy(pid)

    def finish_copy(self) -> None:
        """Recreate the other threads and restore their state. Shared memory must be mapped first."""
        main = self._main
        for advice in self._advice:
            call_in(main, "madvise", advice.start, advice.size, advice.exclude)
        for thread in self.process.threads[1:]:
            self._process_table.replace_thread(thread, call_in(main, "clone", _THREAD_FLAGS, 0))
        for frozen in self._threads:
            frozen.restore_settings(self._threads[0])
            frozen.restore_stop()
        main.write(SCRATCH_ADDRESS, self._scratch)
        for frozen in self._threads:
            frozen.restore_signals()


def _read_fork_advice(process: Process) -> list[_ForkAdvice]:
    smaps = process.read_file("smaps")
    advice = []
    for line in re.finditer(rb"VmFlags:.* (?:dc|wf|dp) .*", smaps):
        flags = line[0].split()
        if _DROPPABLE in flags:
            raise CannotCopyError(f"{process.name} has memory that Linux may drop (MAP_DROPPABLE)")
        # `VmFlags` is the last line of an entry, so this entry starts after the previous such line.
        address_range = _ADDRESS_RANGE.search(smaps, max(smaps.rfind(b"VmFlags:", 0, line.start()), 0))
        assert address_range is not None
        start = int(address_range[1], 16)
        end = int(address_range[2], 16)
        advice += [_ForkAdvice(start, end - start, *_ADVICE[flag]) for flag in flags if flag in _ADVICE]
    return advice
