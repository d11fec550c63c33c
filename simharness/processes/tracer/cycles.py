"""Proves by single steps that a thread is in a cycle that it cannot leave by itself (ruling EX12).

After a round of such a cycle, the registers and all memory are as before. Only *counters* may differ: 64-bit numbers in
memory that the loop increments and never reads, such as the statistics of a mutex.
"""

import hashlib
import os
import re
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from mmap import PAGESIZE
from typing import Final, NamedTuple

from simharness.processes.tracer.abi.c_types import ULONG
from simharness.processes.tracer.abi.native import INSTRUCTION, MAX_INSTRUCTION_BYTES, STACK, can_step, comparable
from simharness.processes.tracer.abi.ptrace import PTRACE_SINGLESTEP
from simharness.processes.tracer.ptrace import INTERRUPT_STOP
from simharness.processes.tracer.threads import Process, Thread, signal_bit

_MAX_STEPS: Final = 10_000
"""A longer cycle is not found. In a virtual machine, a step takes about 50 µs."""
_MAX_COUNTERS: Final = 16
MAX_INCREMENT: Final = 16
"""The most that a round may add to a counter."""
_TRIAL_VALUES: Final = (2**62 - 1, 0)
"""An instruction that reads any part of a counter, or compares it with any number, has different results for these."""
_STACK_BYTES: Final = 256
"""So much of the stack, on each side of its pointer, tells states apart whose registers are equal."""
_CHUNK_PAGES: Final = 1_024
_TRAP: Final = signal_bit(signal.SIGTRAP)
_WRITABLE: Final = re.compile(rb"^(\w+)-(\w+) .w", re.MULTILINE)
_USED_PAGES: Final = re.compile(rb"[\x40-\xff]+")
"""In the last byte of an entry of `/proc/PID/pagemap`, the two highest bits say that the page is present or swapped."""


class CycleState(NamedTuple):
    """The part of a thread's state that is cheap to read. The smallest of a cycle is in its outermost function."""

    depth: int
    address: int
    registers: bytes
    stack: bytes


class Cycle(NamedTuple):
    """One round. The thread is at its last state."""

    states: list[CycleState]
    increments: dict[int, int]
    """By how much each counter grows, by its address."""

    def first_state(self) -> CycleState:
        """Return a state that does not depend on where the round begins."""
        return min(state for state, count in Counter(self.states).items() if count == 1)


class NoCycleError(Exception):
    """The thread is in no cycle, or steps cannot follow it. It may go on as if it had run at full speed."""


def state_of(thread: Thread) -> CycleState:
    """Return the state of a stopped thread."""
    registers = thread.registers
    stack = _read(thread, registers[STACK] - _STACK_BYTES, 2 * _STACK_BYTES)
    return CycleState(-registers[STACK], registers[INSTRUCTION], comparable(registers), stack)


class Stepper:
    """Runs single instructions of a thread, in a way that the guest cannot notice. All methods raise `NoCycleError`."""

    def __init__(self, thread: Thread) -> None:
        self._thread = thread
        self.stop = INTERRUPT_STOP
        """The signal that has stopped the thread, if one has."""

    @contextmanager
    def stepping(self) -> Iterator[None]:
        """Allow steps. Each raises SIGTRAP. If that were blocked or ignored, Linux would unblock it and reset its action."""
        thread = self._thread
        masks = thread.signal_masks()
        if (masks.ignored | masks.own | masks.shared) & _TRAP:
            raise NoCycleError
        thread.block_signals(masks.blocked & ~_TRAP)
        try:
            yield
        finally:
            if not thread.has_ended:
                thread.block_signals(masks.blocked)

    def step(self, count: int = 1) -> None:
        """Run so many instructions."""
        thread = self._thread
        for _ in range(count):
            if not can_step(_read(thread, thread.registers[INSTRUCTION], MAX_INSTRUCTION_BYTES)):
                raise NoCycleError
            if (stop := thread.resume(0, PTRACE_SINGLESTEP)) != signal.SIGTRAP:
                self.stop = stop
                raise NoCycleError

    def find_cycle(self) -> Cycle:
        """Return the cycle that the thread is in."""
        thread = self._thread
        self.step()  # some registers depend on the kind of stop
        states = self._run_round()
        extended, before = thread.extended_state(), _page_digests(thread)
        if self._run_round() != states or thread.extended_state() != extended:
            raise NoCycleError
        pages = [page for page, digest in _page_digests(thread).items() if before.get(page) != digest]
        if len(pages) > _MAX_COUNTERS:
            raise NoCycleError
        return Cycle(states, self._find_counters(pages, states) if pages else {})

    def _run_round(self) -> list[CycleState]:
        """Step until the present state returns. Return the state after each step."""
        start, states = state_of(self._thread), []
        for _ in range(_MAX_STEPS):
            self.step()
            states.append(state_of(self._thread))
            if states[-1] == start:
                return states
        raise NoCycleError

    def _find_counters(self, pages: list[int], states: list[CycleState]) -> dict[int, int]:
        """Return the increments of the numbers that a round changes in these pages, if all of them are counters."""
        thread = self._thread
        words = [address for page in pages for address in range(page, page + PAGESIZE, ULONG.size)]
        before = self._values(words)
        if self._run_round() != states:
            raise NoCycleError
        increments = {
            word: new - old for word, old, new in zip(words, before, self._values(words), strict=True) if new != old
        }
        if len(increments) > _MAX_COUNTERS or not all(0 < step <= MAX_INCREMENT for step in increments.values()):
            raise NoCycleError
        counters = list(increments)
        record = [self._moment(counters)]
        for _ in states:
            self.step()
            record.append(self._moment(counters))
        if [moment.state for moment in record[1:]] != states or thread.extended_state() != record[0].extended:
            raise NoCycleError
        for value in _TRIAL_VALUES:
            for start, end in pairwise(record):
                self._try_step(counters, value, start, end)
        self._store(counters, record[-1].values)
        return increments

    def _try_step(self, counters: list[int], value: int, start: "_Moment", end: "_Moment") -> None:
        """Repeat a recorded step with another value in each counter. If that has another effect, undo the step."""
        thread = self._thread
        self._store(counters, [value] * len(counters))
        expected = [value + new - old for old, new in zip(start.values, end.values, strict=True)]
        try:
            self.step()
            moment = self._moment(counters)
            if (moment.state, moment.extended, moment.values) != (end.state, end.extended, expected):
                raise NoCycleError  # noqa: TRY301  # a step that fails is undone too
        except NoCycleError:
            # The operand in memory was a counter, so the step has changed no other memory.
            self._store(counters, start.values)
            thread.registers[:] = start.registers
            thread.store_registers()
            thread.set_extended_state(start.extended)
            self.stop = INTERRUPT_STOP  # the trial value has caused any signal, as in a division by the counter
            raise

    def _moment(self, counters: list[int]) -> "_Moment":
        thread = self._thread
        return _Moment(state_of(thread), thread.registers[:], thread.extended_state(), self._values(counters))

    def _values(self, addresses: list[int]) -> list[int]:
        return [ULONG.read(self._thread, address) for address in addresses]

    def _store(self, addresses: list[int], values: list[int]) -> None:
        for address, value in zip(addresses, values, strict=True):
            ULONG.store(self._thread, address, value)


class _Moment(NamedTuple):
    state: CycleState
    registers: list[int]
    extended: list[bytes]
    values: list[int]
    """Those of the counters."""


def _read(thread: Thread, address: int, size: int) -> bytes:
    try:
        return thread.read(address, size)
    except OSError:
        return b""


def _page_digests(thread: Thread) -> dict[int, bytes]:
    digests = {}
    for address, size in _used_memory(thread.process):
        data = memoryview(thread.read(address, size))
        for offset in range(0, size, PAGESIZE):
            digests[address + offset] = hashlib.sha256(data[offset : offset + PAGESIZE]).digest()
    return digests


def _used_memory(process: Process) -> Iterator[tuple[int, int]]:
    """Yield the address and the size of each writable range that was touched. Reading the rest would allocate it."""
    pagemap = os.open("pagemap", os.O_RDONLY, dir_fd=process.directory)
    try:
        for span in _WRITABLE.findall(process.read_file("maps")):
            start, end = (int(address, 16) // PAGESIZE for address in span)
            for page in range(start, end, _CHUNK_PAGES):
                entries = os.pread(pagemap, min(_CHUNK_PAGES, end - page) * ULONG.size, page * ULONG.size)
                for used in _USED_PAGES.finditer(entries[ULONG.size - 1 :: ULONG.size]):
                    yield (page + used.start()) * PAGESIZE, len(used[0]) * PAGESIZE
    finally:
        os.close(pagemap)
