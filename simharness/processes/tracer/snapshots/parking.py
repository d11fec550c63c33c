"""Keeps a guest stopped without a tracer, so that any branch can trace it for a moment and make it fork.

A thread has only one tracer, and each branch is another process. Templates and the originals of a snapshot are parked.
"""

import os
import signal
from contextlib import suppress

from simharness.processes.tracer.abi.native import INSTRUCTION, NUMBER
from simharness.processes.tracer.abi.prctl import PR_SET_PDEATHSIG, PR_SET_PTRACER
from simharness.processes.tracer.ptrace import NO_CALL, ThreadEndedError, seize, system_call
from simharness.processes.tracer.snapshots.guest_calls import call_in
from simharness.processes.tracer.threads import Thread


def prepare_to_park(main: Thread) -> None:
    """Let a process end with its real parent, which is a tracer. Let the descendants of this tracer trace it."""
    call_in(main, "prctl", PR_SET_PDEATHSIG, signal.SIGKILL)
    with suppress(OSError):  # only a kernel with Yama has this option, and only that needs it
        call_in(main, "prctl", PR_SET_PTRACER, os.getpid())


def park(thread: Thread) -> None:
    """Stop tracing a thread, and leave it stopped. It loses its registers."""
    # If a stranger sends SIGCONT, the thread crashes at address 0. It runs no code of the guest, and keeps its seccomp filter.
    thread.registers[INSTRUCTION], thread.registers[NUMBER] = 0, NO_CALL
    thread.store_registers()
    system_call("tkill", thread.tid, signal.SIGSTOP)
    thread.detach()


def unpark(main: Thread) -> None:
    """Trace the main thread of a parked process. The other threads stay stopped.

    Raises:
        OSError: If the process has ended.
        ThreadEndedError: If it ends just now.
    """
    system_call("pidfd_send_signal", main.process.pidfd, 0)  # else its id may belong to a stranger by now
    seize(main.tid)
    main.tracees.by_tid[main.tid] = main
    while main.tracees.next_stop()[0] != main.tid:
        pass
    if main.has_ended:
        raise ThreadEndedError
    main.load_registers()
