"""Prove, by single-stepping, that a thread is in a loop that it cannot leave by itself.

`spins.py` asks for this proof before it puts a thread to sleep. After one *round* (iteration) of
such a cycle, the registers and all memory are unchanged. Only *counters* may differ: 64-bit words
that the loop increments but otherwise ignores, such as the statistics of a mutex.

The proof has three stages. Step until the registers and the top of the stack repeat. Run another
round, and compare hashes of all writable pages. If some words have changed, replay each step with
extreme values in those words, to show that they influence nothing else.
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
"""The longest cycle that can be found. In a virtual machine, a step takes about 50 µs."""
_MAX_COUNTERS: Final = 16
MAX_INCREMENT: Final = 16
"""The most that a round may add to a counter."""
_TRIAL_VALUES: Final = (2**62 - 1, 0)
"""Two extremes that give different results in any instruction that reads or compares a counter."""
_STACK_BYTES: Final = 256
"""How much stack, on each side of the stack pointer, belongs to a `CycleState`."""
_CHUNK_PAGES: Final = 1_024
_SIGTRAP_BIT: Final = signal_bit(signal.SIGTRAP)
_WRITABLE_MAPPING: Final = re.compile(rb"^(\w+)-(\w+) .w", re.MULTILINE)
_USED_PAGES: Final = re.compile(rb"[\x40-\xff]+")
"""Matches the top bytes of `/proc/PID/pagemap` entries that have the "present" or "swapped" bit."""


class CycleState(NamedTuple):
    """The part of a thread's state that is cheap to read."""

    depth: int
    """The negated stack pointer, so that states in the outermost function sort first."""
    address: int
    registers: bytes
    stack: bytes


class Cycle(NamedTuple):
    """The state after each step of one round. The thread is now in the last of these states."""

    states: list[CycleState]
    increments: dict[int, int]
    """How much each counter grows per round, by address."""

    def first_state(self) -> CycleState:
        """Return a state that does not depend on where the round begins."""
        return min(state for state, count in Counter(self.states).items() if count == 1)


class NoCycleError(Exception):
    """No cycle could be proved. The thread can continue as if it had never been single-stepped."""


def state_of(thread: Thread) -> CycleState:
    """Return the state of a stopped thread."""
    registers = thread.registers
    stack = _read_or_empty(thread, registers[STACK] - _STACK_BYTES, 2 * _STACK_BYTES)
    return CycleState(-registers[STACK], registers[INSTRUCTION], comparable(registers), stack)


class Stepper:
    """Single-steps a thread without the traced program noticing.

    Call `step` and `find_cycle` only inside `with stepping()`. All three may raise `NoCycleError`.
    Afterwards, the caller must handle `stop` like any other ptrace stop.
    """

    def __init__(self, thread: Thread) -> None:
        self._thread = thread
        self.stop = INTERRUPT_STOP
        """The signal that interrupted the stepping, or `INTERRUPT_STOP` if there was none."""

    @contextmanager
    def stepping(self) -> Iterator[None]:
        """Unblock SIGTRAP while stepping.

        Each step raises SIGTRAP. If the signal were blocked or ignored, Linux would unblock it and
        reset its action, which the program could notice.
        """
        thread = self._thread
        masks = thread.signal_masks()
        if (masks.ignored | masks.own | masks.shared) & _SIGTRAP_BIT:
            raise NoCycleError
        thread.block_signals(masks.blocked & ~_SIGTRAP_BIT)
        try:
            yield
        finally:
            if not thread.has_ended:
                thread.block_signals(masks.blocked)

    def step(self, count: int = 1) -> None:
        """Run `count` instructions."""
        thread = self._thread
        for _ in range(count):
            if not can_step(_read_or_empty(thread, thread.registers[INSTRUCTION], MAX_INSTRUCTION_BYTES)):
                raise NoCycleError
            if (stop := thread.resume(0, PTRACE_SINGLESTEP)) != signal.SIGTRAP:
                self.stop = stop
                raise NoCycleError

    def find_cycle(self) -> Cycle:
        """Return the cycle that the thread is in."""
        thread = self._thread
        self.step()  # some registers depend on the kind of stop
        states = self._run_round()
        extended = thread.extended_state()
        digests_before = _page_digests(thread)
        if self._run_round() != states or thread.extended_state() != extended:
            raise NoCycleError
        changed_pages = [page for page, digest in _page_digests(thread).items() if digests_before.get(page) != digest]
        if len(changed_pages) > _MAX_COUNTERS:
            raise NoCycleError
        return Cycle(states, self._find_counters(changed_pages, states) if changed_pages else {})

    def _run_round(self) -> list[CycleState]:
        """Step until the present state returns. Return the state after each step."""
        start = state_of(self._thread)
        states = []
        for _ in range(_MAX_STEPS):
            self.step()
            states.append(state_of(self._thread))
            if states[-1] == start:
                return states
        raise NoCycleError

    def _find_counters(self, changed_pages: list[int], states: list[CycleState]) -> dict[int, int]:
        """Prove that all words that change in these pages are counters, and return their increments."""
        thread = self._thread
        words = [address for page in changed_pages for address in range(page, page + PAGESIZE, ULONG.size)]
        before = self._read_words(words)
        if self._run_round() != states:
            raise NoCycleError
        increments = {
            word: new - old for word, old, new in zip(words, before, self._read_words(words), strict=True) if new != old
        }
        if len(increments) > _MAX_COUNTERS or not all(0 < step <= MAX_INCREMENT for step in increments.values()):
            raise NoCycleError
        # Record a round with the real values, and then compare a round with each trial value to it.
        counters = list(increments)
        checkpoints = [self._checkpoint(counters)]
        for _ in states:
            self.step()
            checkpoints.append(self._checkpoint(counters))
        recorded_states = [checkpoint.state for checkpoint in checkpoints[1:]]
        if recorded_states != states or thread.extended_state() != checkpoints[0].extended:
            raise NoCycleError
        for value in _TRIAL_VALUES:
            for start, end in pairwise(checkpoints):
                self._try_step(counters, value, start, end)
        self._write_words(counters, checkpoints[-1].values)
        return increments

    def _try_step(self, counters: list[int], value: int, start: "_Checkpoint", end: "_Checkpoint") -> None:
        """Repeat a recorded step with `value` in every counter. Undo it and raise if the effect differs."""
        thread = self._thread
        self._write_words(counters, [value] * len(counters))
        expected = [value + new - old for old, new in zip(start.values, end.values, strict=True)]
        try:
            self.step()
            checkpoint = self._checkpoint(counters)
            if (checkpoint.state, checkpoint.extended, checkpoint.values) != (end.state, end.extended, expected):
                raise NoCycleError  # noqa: TRY301  # a step that fails is undone too
        except NoCycleError:
            # The operand in memory was a counter, so the step has changed no other memory.
            self._write_words(counters, start.values)
            thread.registers[:] = start.registers
            thread.store_registers()
            thread.set_extended_state(start.extended)
            # Drop any signal: the trial value caused it, as in a division by the counter.
            self.stop = INTERRUPT_STOP
            raise

    def _checkpoint(self, counters: list[int]) -> "_Checkpoint":
        thread = self._thread
        return _Checkpoint(state_of(thread), thread.registers[:], thread.extended_state(), self._read_words(counters))

    def _read_words(self, addresses: list[int]) -> list[int]:
        return [ULONG.read(self._thread, address) for address in addresses]

    def _write_words(self, addresses: list[int], values: list[int]) -> None:
        for address, value in zip(addresses, values, strict=True):
            ULONG.store(self._thread, address, value)


class _Checkpoint(NamedTuple):
    """Everything needed to compare or undo a step."""

    state: CycleState
    registers: list[int]
    extended: list[bytes]
    values: list[int]
    """The values of the counters."""


def _read_or_empty(thread: Thread, address: int, size: int) -> bytes:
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
    """Yield the address and the size of each writable range that was touched.

    Reading the rest would allocate it.
    """
    pagemap = os.open("pagemap", os.O_RDONLY, dir_fd=process.directory)
    try:
        for span in _WRITABLE_MAPPING.findall(process.read_file("maps")):
            start, end = (int(address, 16) // PAGESIZE for address in span)
            for page in range(start, end, _CHUNK_PAGES):
                entries = os.pread(pagemap, min(_CHUNK_PAGES, end - page) * ULONG.size, page * ULONG.size)
                top_bytes = entries[ULONG.size - 1 :: ULONG.size]
                for used in _USED_PAGES.finditer(top_bytes):
                    yield (page + used.start()) * PAGESIZE, len(used[0]) * PAGESIZE
    finally:
        os.close(pagemap)
