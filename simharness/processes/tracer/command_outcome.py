"""Decide when a peer's command has ended, and whether a process exit is a failure.

The *command* is the peer's first process, `main`, with all its descendants. The rules are:

- The command normally ends with its last process, because a daemon outlives `main`. But once the
  scenario has sent a signal or killed a child, the command ends with `main`.
- Its status is the status of `main`. If `main` succeeded and left a daemon behind, the exit code of
  the last process counts instead.
- A non-zero status is a failure, unless the scenario's signal killed the command, a Python process
  exited in its handler for that signal, or Python has already reported the error. Other processes
  fail the run by their status only if they crash, as with SIGSEGV.
- A *sidecar*, such as the command server, is a helper process beside the command. It and its
  descendants are not part of the command: they get no stop signal, and are killed when it ends.
- Only `main` gets the stop signal. If it is a script that does not pass the signal on, or does not
  wait, the server is killed before its shutdown code has run. A Pass lists such a server.
"""

import os
import signal
from typing import TYPE_CHECKING, Final

from simharness.processes.shared.program_events import Excuse, Symptom
from simharness.processes.tracer.threads import Process, Thread, signal_bit
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine

_CRASH_SIGNALS: Final = (
    signal.SIGSEGV,
    signal.SIGBUS,
    signal.SIGILL,
    signal.SIGFPE,
    signal.SIGABRT,
    signal.SIGTRAP,
    signal.SIGSYS,
)
_SHELL_SIGNAL_OFFSET: Final = 128
"""A shell exits with this status plus the signal that has ended its command."""


class CommandOutcome:
    """The facts that explain the end of one command, and the resulting status.

    Each fact must arrive before the `process_ended` call that it explains. The machine sets
    `sent_signal` and `has_lost_child` before it sends a signal. A Python process calls the methods
    marked "Request", through `python_guests.py`, before it exits.
    """

    def __init__(self, machine: "ExecutableMachine") -> None:
        self._machine = machine
        self.main: Process | None = None
        """The first process, while it is alive."""
        self.sidecar: Process | None = None
        self.sent_signal = 0
        """The last signal that the scenario sent, or 0."""
        self.has_lost_child = False
        self._has_stopped = False
        """Whether the main process has ended after the scenario sent a signal or killed a child."""
        self.status = 0
        """The `wait` status that counts as the result of the command."""
        self._is_end_explained = False
        """Whether the first process has reported the error with which it ends."""
        self._explained_ids: set[int] = set()
        """The ids of all processes that have reported such an error."""
        self._exits_after_bug = False
        """Whether the first process exits for an error that no outage causes."""
        self._exiting_in_handler: list[Process] = []
        """The processes that have begun to exit in their handler of the stop signal."""

    def detach_sidecar(self, _thread: Thread, pid: int) -> None:
        """Request: the first process has started the sidecar, which the program must not see as its child."""
        sidecar = self.sidecar = self._machine.processes.process(pid)
        sidecar.parent = None
        sidecar.belongs_to_sidecar = True
        sidecar.stalls_itself = True  # it is not code under test, so it never stalls

    def is_top_level(self, thread: Thread) -> bool:
        """Request: return whether we started this process, so that no parent under test judges it."""
        process = thread.process
        is_child_of_sidecar = self.sidecar is not None and process.parent is self.sidecar
        return process is self.main or is_child_of_sidecar

    def explain_end(self, thread: Thread) -> None:
        """Request: the process has reported its fatal error, so exit status 1 is not a second failure."""
        self._is_end_explained |= thread.process is self.main
        self._explained_ids.add(thread.process.id)

    def has_explained_end(self, _thread: Thread, pid: int) -> bool:
        """Request: return whether a process has called `explain_end`."""
        return pid in self._explained_ids

    def exit_after_bug(self, thread: Thread) -> None:
        """Request: the process is exiting because of an error that an outage cannot explain."""
        self._exits_after_bug |= thread.process is self.main

    def exit_in_handler(self, thread: Thread) -> None:
        """Request: the process is exiting in its handler for the stop signal."""
        self._exiting_in_handler.append(thread.process)

    def processes(self) -> list[Process]:
        """Return the live processes of the command."""
        return [process for process in self._machine.processes.alive if not process.belongs_to_sidecar]

    def is_running(self) -> bool:
        """Return whether the command has yet to end."""
        return bool(self.processes()) and not self._has_stopped

    def process_ended(self, process: Process, status: int) -> None:
        """Record a failure if any process has crashed, or if the command has ended with an error."""
        fatal_signal = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        exit_code = os.WEXITSTATUS(status)
        # Death by a signal does not count: a script may `kill` its server and exit before the server.
        is_last_to_exit = not (fatal_signal or process.belongs_to_sidecar or self.processes())
        is_undecided = self.status == 0 and not self._has_stopped
        decides_result = process is self.main or (is_last_to_exit and is_undecided)
        if decides_result:
            self.main = None
            self.status = status
            self._has_stopped = bool(self.sent_signal) or self.has_lost_child
        has_failed = decides_result and status != 0 and not self._is_expected_end(process, fatal_signal, exit_code)
        if has_failed or fatal_signal in _CRASH_SIGNALS:
            self._record_failed_end(process, fatal_signal, exit_code)

    def report_untested_shutdowns(self) -> None:
        """Before all processes are killed, list those that have not been able to handle the stop signal."""
        stop_signal = self._machine.start.stop_signal
        if self.sent_signal != stop_signal:
            return
        signal_name = signal.Signals(stop_signal).name
        for process in self.processes():
            # A forked worker inherits the handler of its server, which decides when to stop the worker.
            is_worker = process.parent is not None and not process.has_executed
            if is_worker or not _handles_signal(process, stop_signal):
                continue
            if not process.received_signals & signal_bit(stop_signal):
                summary = f"missing {signal_name} for {process.name}"
            elif self._has_stopped:
                summary = f"early kill of {process.name} after {signal_name}"
            else:
                continue  # its grace period is over, so the test has asked for this kill
            self._machine.log.add(
                PROGRAM_ERROR_TOLERATED, error=summary, signature=summary, traceback="", excuse=Excuse.SHUTDOWN_UNTESTED
            )

    def _is_expected_end(self, process: Process, fatal_signal: int, exit_code: int) -> bool:
        """Return whether the scenario asked for this end, or its cause was already reported."""
        if fatal_signal:
            return fatal_signal == self.sent_signal
        if self.sent_signal:
            is_reported_by_shell = exit_code == _SHELL_SIGNAL_OFFSET + self.sent_signal
            if is_reported_by_shell or process in self._exiting_in_handler:
                return True
        return self._is_end_explained and exit_code == 1

    def _record_failed_end(self, process: Process, fatal_signal: int, exit_code: int) -> None:
        self._machine.log.finish_lines()
        if fatal_signal:
            name = f"exit signal {fatal_signal}"
            cause = f"was ended by {signal.strsignal(fatal_signal)} (signal {fatal_signal})"
        else:
            name = f"exit status {exit_code}"
            cause = f"ended with {name}"
        symptom = None if fatal_signal or self._exits_after_bug else Symptom.EXIT_STATUS
        self._machine.output.add_failure(name, f"{process.name} {cause}", shows_output=True, symptom=symptom)


def _handles_signal(process: Process, number: int) -> bool:
    """Return whether a process has a handler for a signal, or blocks it in order to read it with `sigwait` or a signalfd."""
    masks = process.threads[0].signal_masks()
    return bool((masks.caught | masks.blocked) & signal_bit(number))
