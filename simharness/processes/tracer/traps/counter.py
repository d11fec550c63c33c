"""The processor's counter, in virtual time."""

from typing import Final

from simharness.processes.tracer.threads import Thread

_READ_NS: Final = 50
"""Reading the counter takes time too, so a loop on it ends."""
_COUNTS_PER_NS: Final = 2
FREQUENCY_HZ: Final = _COUNTS_PER_NS * 1_000_000_000


def read_counter(thread: Thread) -> int:
    """Return the value of the counter."""
    scheduler = thread.machine.scheduler
    scheduler.now_ns += _READ_NS
    return _COUNTS_PER_NS * scheduler.now_ns
