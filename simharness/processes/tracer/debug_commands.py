"""The *debug commands* of a machine: the programs that a user starts with `simharness run --exec`.

Like the sidecar, they are not part of the peer's command. They are not under test either, so their output and
their exit status go to the user, and never into the run's events. They may change no real file.
"""

import os
import signal

from simharness.processes.shared.process_protocol import CommandProgress
from simharness.processes.tracer import signals
from simharness.processes.tracer.command_outcome import SHELL_SIGNAL_OFFSET
from simharness.processes.tracer.processes import Processes
from simharness.processes.tracer.shared.protocol import Boot
from simharness.processes.tracer.threads import Process


class DebugCommands:
    """Follows one command at a time. Its background processes may outlive it."""

    start: Boot
    """The request for the latest command."""

    def __init__(self, processes: Processes) -> None:
        self._processes = processes
        self._main: Process | None = None
        self._progress: CommandProgress | None = None
        """None until the first command."""

    def begin(self, start: Boot, process: Process) -> None:
        """Take a new copy of a template, which is going to execute the command of `start`."""
        self.start = start
        self._main = process
        self._progress = self._progress or CommandProgress([])
        process.is_debug_command = process.belongs_to_sidecar = True

    def write(self, stream: str, data: bytes) -> None:
        """Keep output for the user."""
        assert self._progress is not None
        self._progress.output.append((stream, data))

    def process_ended(self, process: Process, status: int) -> None:
        """Note the end of a process, given its `wait` status."""
        assert self._progress is not None
        if process is self._main:
            code = os.waitstatus_to_exitcode(status)
            self._progress.status = code if code >= 0 else SHELL_SIGNAL_OFFSET - code
            self._progress.has_executed = process.has_executed or code < 0

    def take_progress(self) -> CommandProgress | None:
        """Return what has happened since the last call."""
        progress = self._progress
        if progress is not None:
            self._progress = CommandProgress([])
        return progress

    def interrupt(self) -> None:
        """Kill all debug commands."""
        for process in list(self._processes.alive):
            if process.is_debug_command and process.threads:
                signals.send(process.threads[0], signal.SIGKILL)
