"""The training state, its digests, and the checkpoint format.

A state has three parts: the weights, the momentum, and a cursor that says how far the job has come
through its data. Processes compare states by exchanging digests instead of whole vectors.
"""

import hashlib
import struct
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from simharness.systems.training.float_arithmetic import FLOAT_BYTES

DIGEST_BYTES: Final = 16
NO_DIGEST: Final = bytes(DIGEST_BYTES)
_CHECKPOINT_HEADER: Final = struct.Struct("<IIIII")
"""Step, generation, epoch, number of samples, and vector length."""


def digest(*parts: bytes) -> bytes:
    """Return the 128-bit BLAKE2b digest of the concatenated parts."""
    return hashlib.blake2b(b"".join(parts), digest_size=DIGEST_BYTES).digest()


class StateDigests(NamedTuple):
    """A digest for each part of a state, so that a report can say which part diverged.

    The generation is not hashed, so a state keeps its digests when the job rolls back to it.
    """

    weights: bytes
    momentum: bytes
    cursor: bytes

    @property
    def whole(self) -> bytes:
        """The combined digest that identifies the state. Messages and records call it `base`."""
        return digest(*self)

    def hex(self) -> list[str]:
        """Return the three digests as hex strings."""
        return [self.weights.hex(), self.momentum.hex(), self.cursor.hex()]


class TrainState(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The state after `step` updates. The vectors are little-endian float64."""

    step: int
    generation: int
    """The number of rollbacks that the job had gone through when the state was computed or restored."""
    epoch: int
    consumed: int
    """Bit i is set: sample i has contributed in `epoch`."""
    samples: int
    """The size of the data set, and so the number of bits in `consumed`."""
    weights: bytes
    momentum: bytes

    def bitmap(self) -> bytes:
        """Return `consumed` as bytes: bit i % 8 of byte i // 8, least significant first."""
        return self.consumed.to_bytes((self.samples + 7) // 8, "little")

    @lru_cache(maxsize=1)  # noqa: B019  # the workers of a ring reach the same state one after the other
    def digests(self) -> StateDigests:
        """Hash the three parts. The cursor consists of the step, the epoch and the bitmap."""
        cursor = struct.pack("<II", self.step, self.epoch) + self.bitmap()
        return StateDigests(digest(self.weights), digest(self.momentum), digest(cursor))

    def in_generation(self, generation: int) -> "TrainState":
        """Return the same state, carried into another generation."""
        return self if self.generation == generation else msgspec.structs.replace(self, generation=generation)


def mask(ids: tuple[int, ...]) -> int:
    """Return a set of samples as an integer with their bits set."""
    bits = 0
    for sample in ids:
        bits |= 1 << sample
    return bits


def to_bytes(state: TrainState) -> bytes:
    """Encode a checkpoint: header, bitmap, weights, momentum, and a checksum of them all."""
    body = b"".join(
        (
            _CHECKPOINT_HEADER.pack(
                state.step, state.generation, state.epoch, state.samples, len(state.weights) // FLOAT_BYTES
            ),
            state.bitmap(),
            state.weights,
            state.momentum,
        )
    )
    return body + digest(body)


def from_bytes(data: bytes) -> TrainState | None:
    """Decode a checkpoint, or return None if the data is truncated or corrupt."""
    body = data[:-DIGEST_BYTES]
    checksum = data[-DIGEST_BYTES:]
    if len(body) < _CHECKPOINT_HEADER.size or digest(body) != checksum:
        return None
    step, generation, epoch, samples, entries = _CHECKPOINT_HEADER.unpack_from(body)
    weights_start = _CHECKPOINT_HEADER.size + (samples + 7) // 8
    return TrainState(
        step=step,
        generation=generation,
        epoch=epoch,
        consumed=int.from_bytes(body[_CHECKPOINT_HEADER.size : weights_start], "little"),
        samples=samples,
        weights=body[weights_start : weights_start + FLOAT_BYTES * entries],
        momentum=body[weights_start + FLOAT_BYTES * entries :],
    )
