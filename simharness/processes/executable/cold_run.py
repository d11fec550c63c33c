"""The connection of one run to the tracer."""

from msgspec.structs import replace

from simharness.processes.executable.tracer_process import TracerConnection, TracerProcess
from simharness.processes.tracer.shared.client import TracerClient, TracerMessage, TracerRequest
from simharness.processes.tracer.shared.protocol import Boot, Reply, Stop


class ColdRun(TracerClient):
    """Sends each request of a run to the tracer.

    The requests name a disk by the position of its peer, so equal runs have equal requests. The tracer serves many runs, and
    gets its own numbers.
    """

    def __init__(self, root: TracerProcess) -> None:
        self._root = root
        self._connection: TracerConnection = root
        self._disks: dict[int, int] = {}
        """The tracer's number for each disk of the run."""
        self._running: dict[int, Boot] = {}
        """The start of each machine that the tracer holds, by its disk."""

    @property
    def is_alive(self) -> bool:
        """Whether the run can take requests."""
        return self._connection.stop.alive

    def exchange(self, message: TracerMessage) -> Reply:
        """Send one message, and return the next reply."""
        return self._send(message)

    def _send(self, message: TracerMessage) -> Reply:
        if isinstance(message, Boot):
            self._running[message.disk] = message
            if message.disk not in self._disks:
                self._disks[message.disk] = self._root.new_disk(self)
            if self._connection is self._root:
                message = replace(message, unused_disks=self._root.take_unused_disks())
        elif isinstance(message, Stop):
            del self._running[message.disk]
        if isinstance(message, TracerRequest):
            message = replace(message, disk=self._disks[message.disk])
        return self._connection.exchange(message)

    def abandon(self) -> None:
        """End the tracer."""
        self._connection.stop()

    def close(self) -> None:
        """Let the next run reuse the directories of the disks."""
        self._root.unused_disks += self._disks.values()
        self._disks = {}
