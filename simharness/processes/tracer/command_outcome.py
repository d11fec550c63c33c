"""Decide when a peer's command has ended, and whether a process exit is a failure.

The *command* is the peer's first process, `main`, with all its descendants. The rules are:

- The command normally ends with its last process, because a daemon outlives `main`. But once the
  scenario has sent a signal or killed a child, the command ends with `main`.
- Its status is the status of `main`. If `main` succeeded and left a daemon behind, the exit code of
  the last process counts instead.
- A non-zero status is a failure, unless the scenario's signal killed the command, a Python process
  exited in its handler for that signal, or Python has already reported the error.
- The same holds for a *worker*, which is a child that is not a tool (`known_programs.py`). Other
  processes may stop it. Any process fails the run if it crashes, or survives a panic.
- A parent such as a shell may pass on the status of its child. That is the same failure, not a second one.
- A *sidecar*, such as the command server, is a helper process beside the command. It and its
  descendants are not part of the command: they get no stop signal, and are killed when it ends.
- Only `main` gets the stop signal. If it is a script that does not pass the signal on, or does not
  wait, the server is killed before its shutdown code has run. A Pass lists such a server.
"""

import os
import signal
from typing import Any, Final, NamedTuple

from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.exits import PANIC, Exit, ExitCause
from simharness.processes.shared.program_events import Excuse, Symptom
from simharness.processes.shared.service_events import TEST_PEER
from simharness.processes.tracer.known_programs import DISK_EXITS, STOP_EXITS, WORKER_EXITS
from simharness.processes.tracer.processes import Processes
from simharness.processes.tracer.shared.protocol import Boot
from simharness.processes.tracer.threads import Process, Scheduler, Thread, signal_bit
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED
from simharness.support.units import NS_PER_S

_CRASH_SIGNALS: Final = (
    signal.SIGSEGV,
    signal.SIGBUS,
    signal.SIGILL,
    signal.SIGFPE,
    signal.SIGABRT,
    signal.SIGTRAP,
    signal.SIGSYS,
)
SHELL_SIGNAL_OFFSET: Final = 128
"""A shell exits with this status plus the signal that has ended its command."""
_STOP_REQUESTS: Final = sum(map(signal_bit, (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGABRT)))
"""The signals with which a server stops its workers. gunicorn sends SIGABRT after a timeout."""
_OWN_FAULT_SIGNALS: Final = (signal.SIGPIPE, signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF, signal.SIGXFSZ)
"""The kernel sends these because of what a process has done, or when its own watchdog expires."""
_EXIT_DELAY_NS: Final = NS_PER_S
"""How soon an exit must follow a panic, or the end of a child, to count as the same failure."""
_LINES_BEFORE_CRASH: Final = 3


class _ChildEnd(NamedTuple):
    """The end of a child whose cause is known."""

    exit_code: int
    """The status with which a shell would pass it on."""
    at_ns: int
    cause: ExitCause | None
    """None if the failure is already recorded."""


class CommandOutcome:
    """The facts that explain the end of one command, and the resulting status.

    Each fact must arrive before the `process_ended` call that it explains. `turns.py` sets
    `sent_signal` and `lost_children` before it sends a signal. A Python process calls the methods
    marked "Request", through `python_guests.py`, before it exits.
    """

    def __init__(self, start: Boot, scheduler: Scheduler, processes: Processes, log: EventLog) -> None:
        self._start = start
        self._scheduler = scheduler
        self._processes = processes
        self._log = log
        self.main: Process | None = None
        """The first process, while it is alive."""
        self.sidecar: Process | None = None
        self.sent_signal = 0
        """The last signal that the scenario sent, or 0."""
        self.lost_children: list[Process] = []
        """The children that the scenario has killed."""
        self._has_stopped = False
        """Whether the main process has ended after the scenario sent a signal or killed a child."""
        self.status = 0
        """The `wait` status that counts as the result of the command."""
        self._explained_ids: set[int] = set()
        """The ids of all processes that have reported the error with which they end."""
        self._exit_causes: dict[Process, tuple[int, ExitCause]] = {}
        """The status with which each Python process has last tried to exit, and why."""
        self._child_ends: dict[Process, _ChildEnd] = {}
        """For each parent, the latest end that it might pass on."""
        self._exiting_in_handler: list[Process] = []
        """The processes that have begun to exit in their handler of the stop signal."""

    def detach_sidecar(self, _thread: Thread, pid: int) -> None:
        """Request: the first process has started the sidecar, which the program must not see as its child."""
        sidecar = self.sidecar = self._processes.process(pid)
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
        self._explained_ids.add(thread.process.id)

    def has_explained_end(self, _thread: Thread, pid: int) -> bool:
        """Request: return whether a process has called `explain_end`."""
        return pid in self._explained_ids

    def exit_with_cause(self, thread: Thread, exit_code: int, *cause: Any) -> None:
        """Request: the process is about to exit with this status, while it handles the error that `cause` describes."""
        self._exit_causes[thread.process] = (exit_code, ExitCause(*cause))

    def exit_in_handler(self, thread: Thread) -> None:
        """Request: the process is exiting in its handler for the stop signal."""
        self._exiting_in_handler.append(thread.process)

    def processes(self) -> list[Process]:
        """Return the live processes of the command."""
        return [process for process in self._processes.alive if not process.belongs_to_sidecar]

    def is_running(self) -> bool:
        """Return whether the command has yet to end."""
        return bool(self.processes()) and not self._has_stopped

    def process_ended(self, process: Process, status: int) -> None:
        """Record a failure if any process has crashed, or if the command or a worker has ended with an error."""
        fatal_signal = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        exit_code = os.WEXITSTATUS(status)
        # Death by a signal does not count: a script may `kill` its server and exit before the server.
        is_last_to_exit = not (fatal_signal or process.belongs_to_sidecar or self.processes())
        is_undecided = self.status == 0 and not self._has_stopped
        decides_result = process is self.main or (is_last_to_exit and is_undecided)
        if decides_result:
            self.main = None
            self.status = status
            self._has_stopped = bool(self.sent_signal or self.lost_children)
        if status != 0:
            self._judge_end(process, fatal_signal, exit_code, decides_result=decides_result)
        self._report_panic(process)
        self._exit_causes.pop(process, None)
        self._child_ends.pop(process, None)

    def report_survived_panics(self, *, is_last_turn: bool) -> None:
        """Record the panics that no exit has followed."""
        now_ns = self._scheduler.now_ns
        for process in self._processes.alive:
            crash = None if process.is_debug_command else process.error_output.crash
            if crash and (is_last_turn or now_ns > crash.at_ns + _EXIT_DELAY_NS):
                self._report_panic(process)

    def report_untested_shutdowns(self) -> None:
        """Before all processes are killed, list those that have not been able to handle the stop signal."""
        stop_signal = self._start.stop_signal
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
            self._log.add(
                PROGRAM_ERROR_TOLERATED, error=summary, signature=summary, traceback="", excuse=Excuse.SHUTDOWN_UNTESTED
            )

    def _judge_end(self, process: Process, fatal_signal: int, exit_code: int, *, decides_result: bool) -> None:
        """Record a nonzero status or a fatal signal, unless it is expected or its cause is already recorded."""
        process.error_output.forget_logged_stack(before_ns=self._scheduler.now_ns - _EXIT_DELAY_NS)
        shell_code = SHELL_SIGNAL_OFFSET + fatal_signal if fatal_signal else exit_code
        cause = self._cause_of_end(process, shell_code)
        if cause is None:
            self._tell_parent(process, shell_code, None)
            return
        if decides_result:
            self._log.finish_lines()
        end = self._describe_end(process, fatal_signal, exit_code, cause, is_worker=not decides_result)
        # Our own SIGKILL can follow a panic, which is then reported by itself.
        has_crashed = fatal_signal in _CRASH_SIGNALS or (end.crash is not None and not fatal_signal)
        is_judged_worker = self._is_judged_worker(process) and (cause.is_bug or not _was_stopped(process, fatal_signal))
        if decides_result:
            if fatal_signal in _CRASH_SIGNALS or not self._is_requested_end(process, fatal_signal, exit_code):
                is_intended = self.sent_signal and end.is_declared(STOP_EXITS)
                self._record(process, end, Excuse.INTENDED if is_intended else None)
        elif has_crashed and (process.is_worker or not _is_logged_stack(end)):
            self._record(process, end)
            self._tell_parent(process, shell_code, None)
        elif cause.symptom:
            self._tell_parent(process, shell_code, cause)
            if is_judged_worker:
                self._record(process, end, Excuse.LEFT_TO_PARENT)
        elif is_judged_worker and end.is_declared(WORKER_EXITS):
            self._record(process, end, Excuse.INTENDED)
        elif is_judged_worker:
            self._record(process, end)
            self._tell_parent(process, shell_code, None)

    def _cause_of_end(self, process: Process, shell_code: int) -> ExitCause | None:
        """Return the observed reason for an end, or None if that reason is already recorded as a failure."""
        if process in self.lost_children:
            return ExitCause(Symptom.LOST_CHILD)
        if process.id in self._explained_ids and shell_code == 1:
            return None if process.is_worker or process.parent is None else ExitCause()
        announced_code, cause = self._exit_causes.get(process, (0, ExitCause()))
        if announced_code != shell_code:
            cause = ExitCause()
        child = self._child_ends.get(process)
        if child is None or cause.is_bug or process.error_output.crash:
            return cause
        is_recent = self._scheduler.now_ns <= child.at_ns + _EXIT_DELAY_NS
        return child.cause if is_recent and child.exit_code == shell_code else cause

    def _tell_parent(self, process: Process, shell_code: int, cause: ExitCause | None) -> None:
        if process.parent is not None:
            self._child_ends[process.parent] = _ChildEnd(shell_code, self._scheduler.now_ns, cause)

    def _is_judged_worker(self, process: Process) -> bool:
        """Tell whether a child's clean exit counts. A test judges the commands that it starts, and `setup` is not under test."""
        start = self._start
        return process.is_worker and not (process.belongs_to_sidecar or start.is_setup or start.peer == TEST_PEER)

    def _is_requested_end(self, process: Process, fatal_signal: int, exit_code: int) -> bool:
        """Return whether the scenario asked for this end of the command."""
        if fatal_signal:
            return fatal_signal == self.sent_signal
        is_reported_by_shell = exit_code == SHELL_SIGNAL_OFFSET + self.sent_signal
        return bool(self.sent_signal) and (is_reported_by_shell or process in self._exiting_in_handler)

    def _describe_end(
        self, process: Process, fatal_signal: int, exit_code: int, cause: ExitCause, *, is_worker: bool
    ) -> Exit:
        script = process.script if is_worker else ""
        label = f"{process.name} {script}" if script not in ("", process.name) else process.name
        if fatal_signal:
            name = f"exit signal {fatal_signal}"
            summary = f"{label} was ended by {signal.strsignal(fatal_signal)} (signal {fatal_signal})"
        else:
            name = f"exit status {exit_code}"
            summary = f"{label} ended with {name}"
        output = self._last_output(process)
        end = Exit(name, process.name, summary, output, process.error_output.crash, cause, is_worker, process.script)
        return end._replace(cause=ExitCause(Symptom.DISK_ERROR)) if end.is_declared(DISK_EXITS) else end

    def _report_panic(self, process: Process) -> None:
        crash = process.error_output.crash
        if crash and crash.is_survivable:
            summary = f"an unhandled error has ended a thread or a request of {process.name}"
            self._record(process, Exit(PANIC, process.name, summary, self._last_output(process), crash))

    def _last_output(self, process: Process) -> list[str]:
        """Return the last lines before an exit, or before the crash report of the process."""
        output = list(self._log.last_lines)
        errors = process.error_output
        if errors.crash:
            first_line = errors.crash.lines[0]
            return output[: output.index(first_line)][-_LINES_BEFORE_CRASH:] if first_line in output else []
        if errors.last_lines and errors.last_lines[-1] not in output:  # they went to a pipe or a file, or are older
            return [*errors.last_lines, *output]
        return output

    def _record(self, process: Process, end: Exit, excuse: Excuse | None = None) -> None:
        process.error_output.crash = None
        start = self._start
        end.record(self._log, start.tolerate, start.outage_errors, excuse)


def _is_logged_stack(end: Exit) -> bool:
    """Tell whether a tool has only printed a stack, as a probe in Node.js does if its server is down."""
    return end.crash is not None and not end.crash.has_own_title and end.name.startswith("exit status")


def _was_stopped(worker: Process, fatal_signal: int) -> bool:
    """Tell whether another process, or the scenario, has ended a worker or asked it to exit."""
    if fatal_signal:
        return fatal_signal not in _OWN_FAULT_SIGNALS and not worker.own_signals & signal_bit(fatal_signal)
    return bool(worker.received_signals & ~worker.own_signals & _STOP_REQUESTS)


def _handles_signal(process: Process, number: int) -> bool:
    """Return whether a process has a handler for a signal, or blocks it in order to read it with `sigwait` or a signalfd."""
    masks = process.threads[0].signal_masks()
    return bool((masks.caught | masks.blocked) & signal_bit(number))
