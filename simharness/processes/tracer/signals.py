"""Send signals to traced programs (*guests*), and wake the threads that they interrupt.

Signals are real: the kernel queues them and runs their handlers. But it regards a thread in a
simulated wait as merely stopped, so the tracer must wake that thread.

The tracer sometimes sends a signal in the kernel's name, such as SIGCHLD. Linux forbids forging the
`si_code` of such a signal, so the code is *disguised* as a large negative number.
`calls/signals.py` restores it before the guest sees it.

Two signals to its main thread make a peer's Python process run our instrumentation.
Both lead to the same handler in `guest/process.py`, which asks the tracer what to do.
`CALL_GUEST` has a Python handler, which runs only when control returns to the interpreter.
`INTERRUPT_GUEST` has a C handler, so it also reaches a thread that waits inside a C library.
"""

import ctypes
import signal
from typing import Final

from simharness.processes.tracer.abi.siginfo import SI_TKILL, SigInfo
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared.guest_script import CALL_GUEST, INTERRUPT_GUEST
from simharness.processes.tracer.threads import Process, Thread, Woken, signal_bit

DISGUISE_OFFSET: Final = -1_000
"""Added to an `si_code` to disguise it."""
_ENDED_BY_ANY_SIGNAL: Final = ("pause", "rt_sigsuspend")
"""Calls in which a program would notice `CALL_GUEST`. Python retries other calls after a signal."""
GIL_WAIT_NS: Final = 5_000_000
"""The timeout with which a thread waits for the GIL: Python's switch interval."""


def send(thread: Thread, number: int, info: bytes = b"", *, to_process: bool = True) -> None:
    """Send a signal from the tracer to a thread's process, or to the thread itself.

    `info` is the `siginfo_t` to deliver, or empty for a plain `kill`.
    """
    queue(thread, number, info, to_process=to_process)
    notify(thread.process, number)


def queue(thread: Thread, number: int, info: bytes, *, to_process: bool) -> None:
    """Make a signal pending as `send` does, but wake no thread."""
    thread.process.is_killed |= number == signal.SIGKILL
    buffer = ctypes.create_string_buffer(info)
    # The pid cannot be reused until the tracer has reaped the process.
    pid = thread.process.pid
    if to_process:
        system_call("rt_sigqueueinfo" if info else "kill", pid, number, ctypes.addressof(buffer))
    else:
        system_call("rt_tgsigqueueinfo" if info else "tgkill", pid, thread.tid, number, ctypes.addressof(buffer))


def notify(process: Process, number: int = 0) -> None:
    """Wake the waiting threads that should react to a process's pending signals.

    If `number` is SIGKILL, which ends even a stopped process, wait for the process to die instead.
    """
    if not process.threads:
        return
    if number == signal.SIGKILL:
        process.reap()
        return
    if number:
        process.received_signals |= signal_bit(number)
    process.may_have_signal = True
    # A process-wide signal goes to the first thread that does not block it.
    claimed = 0
    for thread in process.threads:  # as on Linux, the main thread is preferred
        wait = thread.wait
        masks = thread.signal_masks()
        if wait is not None and not wait.is_interruptible:
            continue
        pending = masks.own | (masks.shared & ~claimed)
        claimed |= pending & ~masks.blocked
        if wait is not None and pending:
            # If the tracer polled a signalfd, the event would be lost. So let the guest check.
            reads_signals = thread.call_name == "rt_sigtimedwait" or (process.has_signalfd and wait.descriptors)
            if pending & masks.interrupting or reads_signals:
                thread.scheduler.wake(thread, Woken.SIGNAL)


def disguised(info: SigInfo) -> bytes:
    """Encode a `siginfo_t` for `send`, disguising its code if Linux would reject it."""
    copy = SigInfo.unpack(bytes(info))
    if copy.code >= 0 or copy.code == SI_TKILL:
        copy.code += DISGUISE_OFFSET
    return bytes(copy)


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
        send(thread, number, to_process=False)
    return is_handled
