"""Simulate the CPU's timestamp counter (`rdtsc` on x86-64, CNTVCT_EL0 on arm64) in virtual time."""

from typing import Final

from simharness.processes.tracer.threads import Thread

_READ_NS: Final = 50
"""Each read advances virtual time, so that a busy-wait on the counter terminates."""
_COUNTS_PER_NS: Final = 2
FREQUENCY_HZ: Final = _COUNTS_PER_NS * 1_000_000_000


def read_counter(thread: Thread) -> int:
    """Advance the machine's clock by the cost of a read, and return the counter's value."""
    scheduler = thread.scheduler
    scheduler.now_ns += _READ_NS
    return _COUNTS_PER_NS * scheduler.now_ns
