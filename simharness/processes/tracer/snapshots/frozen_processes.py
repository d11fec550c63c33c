"""Turns a process into an original that never runs again, and makes copies of it with `fork`."""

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
from simharness.processes.tracer.snapshots.frozen_threads import FrozenThread
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError, call_in
from simharness.processes.tracer.snapshots.parking import park, prepare_to_park, unpark
from simharness.processes.tracer.threads import Process

_THREAD_FLAGS: Final = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD | CLONE_SYSVSEM
_ADVICE: Final = {b"dc": (MADV_DONTFORK, MADV_DOFORK), b"wf": (MADV_WIPEONFORK, MADV_KEEPONFORK)}
"""The flags in `/proc/PID/smaps` that keep `fork` from copying memory, each with the advice that sets and that clears it."""
_DROPPABLE: Final = b"dp"
"""Such memory is wiped too, and no advice changes that."""
_SPAN: Final = re.compile(rb"^([0-9a-f]+)-([0-9a-f]+) ", re.MULTILINE)


class _Advice(NamedTuple):
    """Memory that a guest has excluded from `fork`. Libraries for cryptography do that to notice a fork."""

    start: int
    size: int
    setting: int
    clearing: int


class FrozenProcess:
    """The state of one process, apart from its files. Reading it changes nothing.

    Raises:
        CannotCopyError: If a copy would differ.
    """

    def __init__(self, process: Process) -> None:
        # The caller of `vfork` is stopped inside the kernel's call, from before its child runs until its own next slice.
        in_vfork = any(thread.call and thread.call_name in {"clone", "vfork"} for thread in process.threads)
        if in_vfork or not process.call_address:
            raise CannotCopyError(f"{process.name} is in the middle of starting a program")
        if process.has_unusual_sharing:
            raise CannotCopyError(f"{process.name} uses `clone` for something between a thread and a process")
        self.process, self._main = process, process.threads[0]
        self._threads = [FrozenThread(thread) for thread in process.threads]
        self._advice = _advice_of(process)
        self._scratch = self._main.read(SCRATCH_ADDRESS, SCRATCH_BYTES)

    def take_over(self) -> None:
        """Make the original ready for `call_in` and for `fork`. It can never go on afterwards."""
        for thread in self._threads:
            thread.take_over()
        for advice in self._advice:
            call_in(self._main, "madvise", advice.start, advice.size, advice.clearing)
        prepare_to_park(self._main)

    def park(self) -> None:
        """Leave the original to the branches."""
        for thread in self.process.threads:
            park(thread)

    def fork(self) -> None:
        """Make a copy with one thread, which is ready for `call_in`. From now on, `process` stands for the copy."""
        main = self._main
        unpark(main)
        os.sched_setaffinity(main.tid, os.sched_getaffinity(0))
        pid = call_in(main, "clone", CLONE_PARENT | signal.SIGCHLD, 0)
        park(main)
        main.machine.processes.replace_thread(main, pid)
        self.process.replace_by_copy(pid)

    def finish_copy(self) -> None:
        """Give the copy its other threads, and put each where its original was. The copy must have its mappings by now."""
        main = self._main
        for advice in self._advice:
            call_in(main, "madvise", advice.start, advice.size, advice.setting)
        for thread in self.process.threads[1:]:
            main.machine.processes.replace_thread(thread, call_in(main, "clone", _THREAD_FLAGS, 0))
        for frozen in self._threads:
            frozen.restore_settings(self._threads[0])
            frozen.restore_stop()
        main.write(SCRATCH_ADDRESS, self._scratch)
        for frozen in self._threads:
            frozen.restore_signals()


def _advice_of(process: Process) -> list[_Advice]:
    text, found = process.read_file("smaps"), []
    for line in re.finditer(rb"VmFlags:.* (?:dc|wf|dp) .*", text):
        flags = line[0].split()
        if _DROPPABLE in flags:
            raise CannotCopyError(f"{process.name} has memory that Linux may drop (MAP_DROPPABLE)")
        # The flags are the last line about a mapping, and its addresses are in the first.
        span = _SPAN.search(text, max(text.rfind(b"VmFlags:", 0, line.start()), 0))
        assert span is not None
        start, end = int(span[1], 16), int(span[2], 16)
        found += [_Advice(start, end - start, *_ADVICE[flag]) for flag in flags if flag in _ADVICE]
    return found
