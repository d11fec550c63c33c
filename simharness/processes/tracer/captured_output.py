"""Record the output that the command server captures.

The server reads a command's output from pipes, in order to return it. That output also belongs to
the peer's events. The server cannot print it again, because only the tracer knows which writes are
*muted*: a log record is already an event, and must not become a second one as a printed line.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from simharness.processes.tracer.threads import Thread
from simharness.processes.tracer.virtual_files import link_of

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import Machine


@dataclass
class CapturedPipe:
    """One standard stream of a running command."""

    stream: str
    unfinished_line: bytes = b""
    """Recording only whole lines keeps the output of concurrent commands apart."""


class CapturedOutput:
    """The pipes of the running commands. The server announces each one, and releases it before closing it."""

    def __init__(self, machine: "Machine") -> None:
        self._machine = machine
        self._pipes: dict[int, CapturedPipe] = {}
        """By the server's descriptor, which survives a snapshot. The pipe's link does not."""

    def capture_pipe(self, _thread: Thread, descriptor: int, stream: str) -> None:
        """Request: the server reads a command's "stdout" or "stderr" from this descriptor."""
        self._pipes[descriptor] = CapturedPipe(stream)

    def release_pipe(self, _thread: Thread, descriptor: int) -> None:
        """Request: the server is about to close this descriptor."""
        pipe = self._pipes.pop(descriptor)
        if pipe.unfinished_line:
            self._machine.output.print(pipe.stream, pipe.unfinished_line + b"\n")

    def pipe_at(self, link: str) -> CapturedPipe | None:
        """Return the captured pipe with this link, if there is one."""
        server = self._machine.outcome.sidecar
        if server is None or not server.threads or not link.startswith("pipe:"):
            return None
        for descriptor, pipe in self._pipes.items():
            if link_of(server.threads[0], descriptor) == link:
                return pipe
        return None

    def record(self, writer: Thread, pipe: CapturedPipe, data: bytes) -> None:
        """Record the bytes that a thread has written to a captured pipe."""
        if writer.is_muted:
            self._machine.output.print(pipe.stream, data, is_muted=True)
            return
        lines, line_break, pipe.unfinished_line = (pipe.unfinished_line + data).rpartition(b"\n")
        self._machine.output.print(pipe.stream, lines + line_break)
