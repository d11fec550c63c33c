"""The connections that write and read a `Recording`."""

import hashlib
from typing import Final

import msgspec
from msgspec.structs import replace

from simharness.processes.executable.cold_run import ColdRun
from simharness.processes.tracer.shared.client import TracerClient, TracerMessage
from simharness.processes.tracer.shared.protocol import Reply
from simharness.support.run_context.recording import NotRecordedError, Recording

_MAX_BYTES: Final = 64 << 20
_STEP_BYTES: Final = 160
"""The memory of a step, without its reply."""
_encode_sorted = msgspec.msgpack.Encoder(order="deterministic").encode
_decode = msgspec.msgpack.Decoder(Reply).decode


def _hash_of(message: TracerMessage) -> bytes:
    return hashlib.sha256(_encode_sorted(message)).digest()


class RecordedRun(TracerClient):
    """Passes requests on to a run, and records its replies."""

    def __init__(self, run: ColdRun, recording: Recording) -> None:
        self._run, self._bytes = run, 0
        self._steps = recording.steps = list[tuple[bytes, bytes]]()

    @property
    def is_alive(self) -> bool:
        """Whether the run can take requests."""
        return self._run.is_alive

    def exchange(self, message: TracerMessage) -> Reply:
        """Send one message, and return the next reply."""
        reply = self._run.exchange(message)
        if self._bytes > _MAX_BYTES:
            self._steps.clear()
        else:
            encoded = msgspec.msgpack.encode(replace(reply, arcs=(), unmeasured=()))  # a replay covers no line
            self._steps.append((_hash_of(message), encoded))
            self._bytes += _STEP_BYTES + len(encoded)
        return reply

    def abandon(self) -> None:
        """End the tracer."""
        self._run.abandon()

    def close(self) -> None:
        """End the run."""
        self._run.close()


class ReplayedRun(TracerClient):
    """Answers requests from a recording, without a tracer."""

    def __init__(self, recording: Recording) -> None:
        self._steps, self.is_alive = iter(recording.steps), True

    def exchange(self, message: TracerMessage) -> Reply:
        """Return the next reply, or raise `NotRecordedError` if it belongs to another message."""
        expected, reply = next(self._steps, (b"", b""))
        if not self.is_alive or _hash_of(message) != expected:
            raise NotRecordedError("the run differs from its recording")
        return _decode(reply)

    def abandon(self) -> None:
        """Take no more requests."""
        self.is_alive = False

    close = abandon


RunConnection = ColdRun | RecordedRun | ReplayedRun
