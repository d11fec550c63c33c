"""Abort a turn that takes too much real time, and describe the thread that is stuck.

In a *turn*, the tracer runs one peer's processes (*guests*) for a short virtual time. It blocks in
`waitpid` meanwhile, so only a signal handler can notice a thread that never stops. After
`turn_seconds`, the watchdog notes where the thread is and kills the guests. An instrumented Python
process (`Process.is_warm`) first gets one more second to print its stack.
"""

import os
import select
import signal
from contextlib import suppress
from typing import Any

from simharness.processes.shared.process_protocol import Channel
from simharness.processes.shared.stack_dump import location_in
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.spins import LOOKS_PER_SECOND, SpinWatch
from simharness.processes.tracer.symbols import describe_address
from simharness.processes.tracer.threads import Thread


class TurnWatchdog:
    """Times the tracer's turns.

    Call `begin_turn` before each turn. Before replying to the engine, call `stop` and check
    `stuck_location`. `tick` runs in a signal handler, so it may interrupt any other method.
    """

    def __init__(self, spin_watch: SpinWatch) -> None:
        self._spin_watch = spin_watch
        self._running_machine: Machine | None = None
        """The machine whose turn `_watch_turn` is timing."""
        self._seconds_in_turn = 0
        self._ticks = 0
        self.stuck_location = ""
        """Where a thread got stuck during the current request. Empty if none did."""
        self.stuck_events: list[dict[str, Any]] = []
        """The events of that turn until the thread got stuck."""
        self.is_stuck_in_spin = False
        """Whether that thread was proved to be in an endless loop, instead of running out of time."""

    def begin_turn(self, machine: Machine) -> None:
        """Start timing a turn of this machine."""
        self._running_machine = machine
        self._seconds_in_turn = 0

    def stop(self) -> None:
        """Stop timing."""
        self._running_machine = None

    def note_stuck(self, machine: Machine) -> None:
        """Complete `stuck_location` after a turn has ended with `StuckError`."""
        self._running_machine = None
        if not self.stuck_location and (thread := machine.scheduler.running) and thread.spin:
            self.stuck_location = _describe_stuck_thread(thread, thread.spin.address)
            self._take_events(machine)
            self.is_stuck_in_spin = True
        self.stuck_location += location_in(machine.stack_reader.stack_dump)

    def _take_events(self, machine: Machine) -> None:
        machine.log.finish_lines()
        self.stuck_events = machine.log.take()

    def tick(self, engine: Channel) -> None:
        """Check the running thread. Call this `LOOKS_PER_SECOND` times per real second."""
        self._spin_watch.tick()
        self._ticks += 1
        if not self._ticks % LOOKS_PER_SECOND:
            self._watch_turn(engine)

    def _watch_turn(self, engine: Channel) -> None:
        """Abort a turn that takes too long, or whose engine has disconnected.

        The SIGALRM handler calls this once a second. Killing the guests makes the tracer's
        `waitpid` return.
        """
        machine = self._running_machine
        thread = None if machine is None else machine.scheduler.running
        # A user may stay at the debugger's prompt for any time.
        if thread is None or thread.time_stopped_for != "debugger":
            self._seconds_in_turn += 1
        if machine is None:
            return
        engine_hangup = select.poll()
        engine_hangup.register(engine.descriptor, select.POLLRDHUP)
        if self._seconds_in_turn <= machine.start.turn_seconds and not engine_hangup.poll(0):
            return

        if not self.stuck_location:
            # Looking up a symbol may take more than a second, so guard against re-entry.
            self._running_machine = None
            self.stuck_location = _describe_stuck_thread(thread, self._spin_watch.address) if thread else "the tracer"
            self._take_events(machine)
            self._running_machine = machine
        if thread and thread.process.is_warm and not machine.stack_reader.is_stack_asked:
            machine.stack_reader.ask_for_stack(thread)
            return  # If the thread does not answer, the next call kills it.
        for process in machine.processes.alive:
            with suppress(OSError):
                system_call("pidfd_send_signal", process.pidfd, signal.SIGKILL)


def _describe_stuck_thread(thread: Thread, address: int) -> str:
    """Say which thread is stuck, and where. The address is 0 if it is unknown."""
    text = f"{thread.process.name}, after {thread.call_name}"
    with suppress(OSError):  # it has just ended
        text += f", in thread {os.fsdecode(thread.process.read_file(f'task/{thread.tid}/comm')).strip()!r}"
        if address:
            text += f", in {describe_address(thread.process, address)}"
    return text
