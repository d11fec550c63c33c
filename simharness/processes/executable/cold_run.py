"""A run's direct connection to the tracer, the helper process that runs all executables.

The run is *cold* because every request is really executed. `run_cache.py` has a subclass that
reuses the replies and snapshots of earlier runs.
"""

from typing import Final

from msgspec.structs import replace

from simharness.processes.executable.tracer_process import TracerConnection, TracerProcess
from simharness.processes.tracer.shared.client import TracerClient, TracerMessage, TracerRequest
from simharness.processes.tracer.shared.protocol import Boot, Reply, Stop

_VOLUME_DISK: Final = -1
"""The run's number for the disk that stores its volumes. No peer has this index."""


class ColdRun(TracerClient):
    """Forwards a run's requests to the tracer, and translates their disk numbers.

    Requests identify a disk by its peer's index, so that equal runs send equal requests. The tracer
    serves many runs and needs unique numbers. A disk gets its number at its first `Boot`, and keeps
    it across restarts until `close`.
    """

    def __init__(self, root: TracerProcess) -> None:
        self._root = root
        self._connection: TracerConnection = root
        """Where requests go. Only `CachedRun` switches this to a branch of a snapshot."""
        self._disks: dict[int, int] = {}
        """The tracer's number for each disk of the run."""
        self._running: dict[int, Boot] = {}
        """The `Boot` request of each running machine, by the run's disk number."""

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
            if message.volumes:
                message = replace(message, volume_disk=self._tracer_number(_VOLUME_DISK))
            if message.debugged_disk is not None:
                message = replace(message, debugged_disk=self._tracer_number(message.debugged_disk))
            if self._connection is self._root:
                message = replace(message, unused_disks=self._root.take_unused_disks())
        elif isinstance(message, Stop):
            del self._running[message.disk]
        if isinstance(message, TracerRequest):
            message = replace(message, disk=self._tracer_number(message.disk))
        return self._connection.exchange(message)

    def _tracer_number(self, disk: int) -> int:
        if disk not in self._disks:
            self._disks[disk] = self._root.new_disk(self)
        return self._disks[disk]

    def abandon(self) -> None:
        """End the tracer."""
        self._connection.stop()

    def close(self) -> None:
        """Let the next run reuse the directories of the disks."""
        self._root.unused_disks += self._disks.values()
        self._disks = {}
