"""Record the tracer's replies during a run, so that the same run can be repeated without processes.

The tracer is the helper process that runs executables. A `Recording` has one step per message to
it: the message's hash and the encoded reply. Unlike `run_cache.py`, a replay cannot depart from the
recording. `kind.py` chooses between these connections.
"""

import hashlib
from typing import Final

import msgspec
from msgspec.structs import replace

from simharness.processes.executable.cold_run import ColdRun
from simharness.processes.tracer.shared.client import TracerClient, TracerMessage
from simharness.processes.tracer.shared.protocol import Reply
from simharness.support.run_context.recording import NotRecordedError, Recording

_MAX_BYTES: Final = 256 << 20
_STEP_BYTES: Final = 160
"""The estimated memory overhead of a step."""
_encode_sorted = msgspec.msgpack.Encoder(order="deterministic").encode
_decode = msgspec.msgpack.Decoder(Reply).decode


def _hash_of(message: TracerMessage) -> bytes:
    return hashlib.sha256(_encode_sorted(message)).digest()


class RecordedRun(TracerClient):
    """Forwards requests and records the replies. A recording that outgrows `_MAX_BYTES` is emptied for good."""

    def __init__(self, run: ColdRun, recording: Recording) -> None:
        self._run = run
        self._recorded_bytes = 0
        self._steps: list[tuple[bytes, bytes]] = []
        recording.steps = self._steps

    @property
    def is_alive(self) -> bool:
        """Whether the run can take requests."""
        return self._run.is_alive

    def exchange(self, message: TracerMessage) -> Reply:
        """Send one message, and return the next reply."""
        reply = self._run.exchange(message)
        if self._recorded_bytes > _MAX_BYTES:
            self._steps.clear()
        else:
            # Drop the coverage data, because a replay executes no code.
            encoded = msgspec.msgpack.encode(replace(reply, arcs=(), unmeasured=()))
            self._steps.append((_hash_of(message), encoded))
            self._recorded_bytes += _STEP_BYTES + len(encoded)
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
        self._steps = iter(recording.steps)
        self.is_alive = True

    def exchange(self, message: TracerMessage) -> Reply:
        """Return the next reply, or raise `NotRecordedError` if it belongs to another message."""
        expected_hash, reply = next(self._steps, (b"", b""))  # past the end, no hash matches
        if not self.is_alive or _hash_of(message) != expected_hash:
            raise NotRecordedError("the run differs from its recording")
        return _decode(reply)

    def abandon(self) -> None:
        """Take no more requests."""
        self.is_alive = False

    close = abandon


RunConnection = ColdRun | RecordedRun | ReplayedRun
