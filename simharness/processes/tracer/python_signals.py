"""Make a peer's Python process run our instrumentation, by signalling its main thread.

Both signals lead to the same handler in `guest/process.py`, which asks the tracer what to do.
`CALL_GUEST` has a Python handler, which runs only when control returns to the interpreter.
`INTERRUPT_GUEST` has a C handler, so it also reaches a thread that waits inside a C library.
"""

from typing import Final

from simharness.processes.tracer import signals
from simharness.processes.tracer.shared.guest_script import CALL_GUEST, INTERRUPT_GUEST
from simharness.processes.tracer.threads import Process, Thread, signal_bit

_ENDED_BY_ANY_SIGNAL: Final = ("pause", "rt_sigsuspend")
"""Calls in which a program would notice `CALL_GUEST`. Python retries other calls after a signal."""
GIL_WAIT_NS: Final = 5_000_000
"""The timeout with which a thread waits for the GIL: Python's switch interval."""


def call_guest(process: Process) -> bool:
    """Send `CALL_GUEST` to the main thread if that is harmless. Return whether it was sent."""
    if not process.is_warm or not process.threads or process.threads[0].call_name in _ENDED_BY_ANY_SIGNAL:
        return False
    return _send_if_handled(process.threads[0], CALL_GUEST)


def interrupt_guest(process: Process) -> bool:
    """Send `INTERRUPT_GUEST` to the main thread if it is waiting. Return whether it was sent."""
    thread = process.threads[0]
    if (wait := thread.wait) is None or not wait.is_interruptible:
        return False
    is_short = wait.deadline_ns is not None and wait.deadline_ns <= thread.scheduler.now_ns + GIL_WAIT_NS
    if is_short and thread.call_name == "futex":
        return False  # The thread may be waiting for the GIL, which the handler needs too.
    return _send_if_handled(thread, INTERRUPT_GUEST)


def _send_if_handled(thread: Thread, number: int) -> bool:
    masks = thread.signal_masks()
    is_handled = bool(masks.caught & ~masks.blocked & signal_bit(number))
    if is_handled:
        signals.send(thread, number, to_process=False)
    return is_handled
