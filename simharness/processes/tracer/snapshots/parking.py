"""Park a process: keep it stopped while no tracer is attached.

A thread can have only one tracer at a time, but each run from a snapshot has its own fork of the
tracer. That fork briefly attaches with `unpark`, makes the process fork, and calls `park` again.
This is used for the frozen processes of a snapshot, and for templates (preloaded Python
interpreters). Call `prepare_to_park` once before a process is first parked.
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
    """Make a process die with its real parent, a tracer, and allow this tracer's forks to attach."""
    call_in(main, "prctl", PR_SET_PDEATHSIG, signal.SIGKILL)
    # The option exists, and is needed, only on kernels with the Yama security module.
    with suppress(OSError):
        call_in(main, "prctl", PR_SET_PTRACER, os.getpid())


def park(thread: Thread) -> None:
    """Detach from a thread and leave it stopped. This overwrites its instruction pointer."""
    # If an outside process sends SIGCONT, the thread crashes at address 0 instead of running the
    # program untraced.
    thread.registers[INSTRUCTION] = 0
    thread.registers[NUMBER] = NO_CALL
    thread.store_registers()
    system_call("tkill", thread.tid, signal.SIGSTOP)
    thread.detach()


def unpark(main: Thread) -> None:
    """Trace the main thread of a parked process. The other threads stay stopped.

    Raises:
        OSError: If the process has ended.
        ThreadEndedError: If the process ends while we attach.
    """
    # Check that the process is alive. Otherwise its pid may have been reused by an unrelated
    # process.
    system_call("pidfd_send_signal", main.process.pidfd, 0)
    seize(main.tid)
    main.tracees.by_tid[main.tid] = main
    while main.tracees.next_stop()[0] != main.tid:
        pass
    if main.has_ended:
        raise ThreadEndedError
    main.load_registers()
