"""Turn the output and the failures of a machine's processes into events.

The system call handlers pass writes to stdout and stderr to `GuestOutput`, and report unsupported
features there. Writes to the pipes of the command server go to `CapturedOutput`.
"""

from collections import Counter
from dataclasses import dataclass
from typing import Final

from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.program_events import PROGRAM_REFUSAL_REPEATED
from simharness.processes.shared.sdk_output import SdkOutput
from simharness.processes.tracer.command_outcome import CommandOutcome
from simharness.processes.tracer.debug_commands import DebugCommands
from simharness.processes.tracer.threads import Thread
from simharness.processes.tracer.virtual_files import link_of
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED

SDK_STREAM: Final = "assertions"
"""The name of the stream behind `SDK_DEVICE`."""
_RECORDED_REPEATS: Final = (10, 100, 1_000, 10_000, 100_000)
"""A refusal is recorded again at these counts, because a start that hangs may be retrying it."""


class GuestOutput:
    """Passes the output of the guests to the log, and records the failures that the tracer sees."""

    def __init__(self, log: EventLog, tolerate: tuple[str, ...], debug_commands: DebugCommands) -> None:
        self._log = log
        self._tolerate = tolerate
        self._sdk_output = SdkOutput(log)
        self._debug_commands = debug_commands
        self._refusal_counts: Counter[str] = Counter()

    def write(self, thread: Thread, descriptor: int, stream: str, data: bytes) -> None:
        """Record what a thread writes to one of the machine's streams."""
        if thread.process.is_debug_command:
            if stream != SDK_STREAM:
                self._debug_commands.write(stream, data)
        elif stream == SDK_STREAM:
            self._sdk_output.write((thread.process.id, descriptor), data)
        else:
            self.print(stream, data, is_muted=thread.is_muted)

    def print(self, stream: str, data: bytes, *, is_muted: bool = False) -> None:
        """Record each complete line. Muted text shows only among the last lines before a failure."""
        if is_muted:
            self._log.last_lines.extend(data.decode("utf-8", "backslashreplace").splitlines())
        else:
            self._log.print(stream, data)

    def add_failure(self, name: str, summary: str, *, tolerated: bool = False, **fields: object) -> None:
        """Record a failure with any `fields`, or only a tolerated error if the `tolerate` setting lists its `name`."""
        kind = PROGRAM_ERROR_TOLERATED if tolerated or name in self._tolerate else PROGRAM_FAILED
        self._log.add(kind, error=summary, signature=name, traceback="", tolerate=name, **fields)

    def report_not_simulated(self, thread: Thread, what: str, *, is_refused: bool = False) -> None:
        """Record that a guest has used something that is not simulated.

        With `is_refused`, the guest gets an error that Linux could also give, so the run does not
        fail.
        """
        if thread.process.is_debug_command:
            if not is_refused:
                self._debug_commands.write("stderr", f"({what} is not simulated)\n".encode())
            return
        self._refusal_counts[what] += 1
        times = self._refusal_counts[what]
        if times == 1:
            self.add_failure(
                what,
                f"{thread.process.name} uses {what}, which is not simulated",
                tolerated=is_refused,
                is_not_simulated=True,
            )
        elif times in _RECORDED_REPEATS:
            self._log.add(PROGRAM_REFUSAL_REPEATED, signature=what, times=times)


@dataclass
class CapturedPipe:
    """One standard stream of a running command."""

    stream: str
    unfinished_line: bytes = b""
    """Recording only whole lines keeps the output of concurrent commands apart."""


class CapturedOutput:
    """The pipes of the command server. It announces each one, and releases it before closing it.

    The server reads a command's output from pipes, in order to return it. That output also belongs to
    the peer's events. The server cannot print it again, because only the tracer knows which writes are
    *muted*: a log record is already an event, and must not become a second one as a printed line.
    """

    def __init__(self, output: GuestOutput, outcome: CommandOutcome) -> None:
        self._output = output
        self._outcome = outcome
        self._pipes: dict[int, CapturedPipe] = {}
        """By the server's descriptor, which survives a snapshot. The pipe's link does not."""

    def capture_pipe(self, _thread: Thread, descriptor: int, stream: str) -> None:
        """Request: the server reads a command's "stdout" or "stderr" from this descriptor."""
        self._pipes[descriptor] = CapturedPipe(stream)

    def release_pipe(self, _thread: Thread, descriptor: int) -> None:
        """Request: the server is about to close this descriptor."""
        pipe = self._pipes.pop(descriptor)
        if pipe.unfinished_line:
            self._output.print(pipe.stream, pipe.unfinished_line + b"\n")

    def pipe_at(self, link: str) -> CapturedPipe | None:
        """Return the captured pipe with this link, if there is one."""
        server = self._outcome.sidecar
        if server is None or not server.threads or not link.startswith("pipe:"):
            return None
        for descriptor, pipe in self._pipes.items():
            if link_of(server.threads[0], descriptor) == link:
                return pipe
        return None

    def record(self, writer: Thread, pipe: CapturedPipe, data: bytes) -> None:
        """Record the bytes that a thread has written to a captured pipe."""
        if writer.is_muted:
            self._output.print(pipe.stream, data, is_muted=True)
            return
        lines, line_break, pipe.unfinished_line = (pipe.unfinished_line + data).rpartition(b"\n")
        self._output.print(pipe.stream, lines + line_break)
