"""Read the Python stack of a stuck thread, for the error message that ends the run.

In an instrumented process (`Process.is_warm`), `faulthandler` writes the stack when it gets the
signal `DUMP_GUEST`. The tracer intercepts those writes, and the first other system call ends the dump.
"""

from contextlib import suppress
from typing import NoReturn

from simharness.processes.tracer.abi.native import CALL_NAMES, NUMBER
from simharness.processes.tracer.ptrace import CALL_STOP, system_call
from simharness.processes.tracer.shared.guest_script import DUMP_GUEST
from simharness.processes.tracer.threads import Thread, signal_bit


class StuckError(Exception):
    """Ends the turn of a machine that has not waited for `turn_seconds`, or in which a thread spins forever."""


class StackReader:
    """Collects at most one stack per machine.

    For a running thread, call `ask_for_stack`, and then `read_stack` when the thread stops for the
    signal. For a stopped thread, `give_up` does both.
    """

    def __init__(self) -> None:
        self.is_stack_asked = False
        """Whether a stuck thread was sent `DUMP_GUEST`. Its output goes to `stack_dump`."""
        self.stack_dump = ""

    def ask_for_stack(self, thread: Thread) -> None:
        """Stop a thread that is running right now, so that the dispatcher calls `read_stack`."""
        self.is_stack_asked = True
        with suppress(OSError):  # it has just ended
            system_call("tkill", thread.tid, DUMP_GUEST)

    def give_up(self, thread: Thread) -> NoReturn:
        """Abort the turn because a thread spins forever. Read its Python stack first, if it has one.

        Raises:
            StuckError: Always.
        """
        if thread.process.is_warm and thread.signal_masks().interrupting & signal_bit(DUMP_GUEST):
            self.ask_for_stack(thread)
            if thread.resume() == DUMP_GUEST:
                self.read_stack(thread)
        raise StuckError

    def read_stack(self, thread: Thread) -> NoReturn:
        """Deliver `DUMP_GUEST`, and collect the handler's output in `stack_dump`.

        Raises:
            StuckError: Always. The signal has come at a real time, so the run must not go on.
        """
        stop = thread.resume(DUMP_GUEST)
        while stop == CALL_STOP and CALL_NAMES.get(thread.registers[NUMBER]) == "write":
            _, address, size, *_ = thread.arguments
            self.stack_dump += thread.read(address, size).decode(errors="replace")
            thread.finish(size)
            stop = thread.resume()
        raise StuckError
