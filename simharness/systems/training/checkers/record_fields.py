"""Parse and index the trace records of a training job, for the checkers.

The records (see `training/events.py`) come from the code under test, so their form is not trusted. A
malformed field is read as a placeholder instead of raising, and the checker judges the result. Digests
and bit masks are implemented again here, so that a checker shares no bug with the code that it checks.

State n is the result of n steps, so step n produces state n + 1. Each rollback begins a new generation.
"""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final

import msgspec

from simharness.extension import EvidenceRef, Payload, int_field

DIGEST_BYTES: Final = 16
_U32_MASK: Final = 2**32 - 1

Place = tuple[int, int]
"""Generation and step number. The number alone is ambiguous, because steps repeat after a rollback."""

GradientId = tuple[str, int, int]
"""Worker id, incarnation (its start count), and the gradient's sequence number in that incarnation."""


class RecordedContribution(msgspec.Struct, gc=False):
    """A worker's part in a committed step."""

    worker: str
    incarnation: int
    seq: int
    samples: int

    @property
    def gradient_id(self) -> GradientId:
        """The id of the gradient that this contribution refers to."""
        return self.worker, self.incarnation, self.seq


class Gradient(msgspec.Struct, gc=False):
    """A gradient as its worker reported it."""

    generation: int
    view: int
    step: int
    base: str
    """The digest of the state at which the gradient was computed."""
    ids: tuple[int, ...]
    """The ids of its samples."""
    evidence: EvidenceRef

    @property
    def attempt(self) -> tuple[int, int, int]:
        """The generation, view and step for which the gradient was computed."""
        return self.generation, self.view, self.step


class RecordedState(msgspec.Struct, gc=False):
    """The digests of a state, in hex."""

    weights: str
    momentum: str
    cursor: str

    @property
    def whole(self) -> str:
        """The digest that names the state, computed over the three digests in order."""
        return _combine_digests(self.weights, self.momentum, self.cursor)

    def describe_difference(self, other: "RecordedState") -> str:
        """Name the parts that differ, such as `weights and cursor`."""
        names = [name for name in ("weights", "momentum", "cursor") if getattr(self, name) != getattr(other, name)]
        return " and ".join(names)


@lru_cache(maxsize=16)  # each check reads each state, as reported by each worker
def _combine_digests(weights: str, momentum: str, cursor: str) -> str:
    return digest(_decode_hex(weights) + _decode_hex(momentum) + _decode_hex(cursor))


@lru_cache(maxsize=4)
def digest(data: bytes) -> str:
    """Return the 128-bit BLAKE2b digest, in hex."""
    return blake2b(data, digest_size=DIGEST_BYTES).hexdigest()


def cursor_digest(step: int, epoch: int, bitmap: bytes) -> str:
    """Hash a state's data cursor: step and epoch as little-endian u32, then the consumed samples."""
    return digest((step & _U32_MASK).to_bytes(4, "little") + (epoch & _U32_MASK).to_bytes(4, "little") + bitmap)


def _decode_hex(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        return b""


def read_hex(event: Payload, field: str) -> bytes | None:
    """Decode a hex field. Return None if it is not a string, and empty bytes if it is invalid hex."""
    text = event.get(field)
    return _decode_hex(text) if type(text) is str else None


def read_string(event: Payload, field: str) -> str:
    """Return a string field, or an empty string if it is missing."""
    value = event.get(field)
    return value if type(value) is str else ""


def read_place(event: Payload) -> Place:
    """Return a record's generation and step, with 0 for a missing number."""
    generation = event.get("generation")
    step = event.get("step")
    return generation if type(generation) is int else 0, step if type(step) is int else 0


def read_digests(event: Payload, field: str) -> RecordedState | None:
    """Parse a `[weights, momentum, cursor]` field, or return None if it is malformed."""
    value = event.get(field)
    if type(value) is list and [type(item) for item in value] == [str, str, str]:
        return RecordedState(value[0], value[1], value[2])
    return None


def read_contributions(event: Payload) -> tuple[RecordedContribution, ...]:
    """Return a commit's contributions. A malformed entry becomes a placeholder that matches no gradient."""
    parsed = []
    for item in _as_list(event.get("contributions")):
        match item:
            case [str(), int(), int(), int()]:
                parsed.append(RecordedContribution(*item))
            case _:
                parsed.append(RecordedContribution("", -1, -1, -1))
    return tuple(parsed)


def read_members(event: Payload) -> dict[str, int]:
    """Return the incarnations of a view's members."""
    incarnations: dict[str, int] = {}
    for item in _as_list(event.get("members")):
        match item:
            case [str(worker), int(incarnation)]:
                incarnations[worker] = incarnation
    return incarnations


def _as_list(value: Any) -> list[Any]:
    return value if type(value) is list else []


def mask(ids: Sequence[int]) -> int:
    """Return a set of samples as an integer with their bits set."""
    bits = 0
    for sample in ids:
        bits |= 1 << sample
    return bits


def read_consumed(event: Payload) -> int | None:
    """Return a record's consumed samples as a bit mask, or None if they were not recorded."""
    data = read_hex(event, "consumed")
    return None if data is None else int.from_bytes(data, "little")


def ids_in_mask(bits: int) -> tuple[int, ...]:
    """Return the sample ids in a bit mask, in ascending order."""
    return tuple([sample for sample in range(bits.bit_length()) if bits >> sample & 1])


class Gradients:
    """An index of a run's gradients, for a job with `samples` samples.

    A commit lists only gradient ids and counts, so checkers look up the sample ids here.
    """

    def __init__(self, samples: int) -> None:
        self._samples = samples
        self._by_id: dict[GradientId, Gradient] = {}

    def add(self, worker: str | None, event: Payload, evidence: EvidenceRef) -> Gradient | None:
        """Index a `TrainGradient` record. Return the earlier gradient with the same id, if any."""
        ids = tuple([item if type(item) is int else -1 for item in _as_list(event.get("ids"))])
        generation, step = read_place(event)
        gradient = Gradient(generation, int_field(event, "view"), step, read_string(event, "base"), ids, evidence)
        name = worker or "", int_field(event, "incarnation"), int_field(event, "seq")
        former = self._by_id.get(name)
        self._by_id[name] = gradient
        return former

    def find(self, contribution: RecordedContribution) -> Gradient | None:
        """Return the gradient of a contribution, for whatever step it was computed; None if there is none."""
        return self._by_id.get(contribution.gradient_id)

    def samples_of(self, contribution: RecordedContribution) -> tuple[int, ...] | None:
        """Return a contribution's sample ids, or None if its gradient is missing or an id is out of range."""
        gradient = self.find(contribution)
        if gradient is None:
            return None
        if gradient.ids and (min(gradient.ids) < 0 or max(gradient.ids) >= self._samples):
            return None
        return gradient.ids


class Lineage:
    """The chain of committed states that no rollback has undone. Feed it commits and rollbacks in order."""

    def __init__(self) -> None:
        self.generation = 0
        self.end = 0
        """The number of the newest state."""
        self._generation_of = {0: 0}
        """The generation that produced or last restored each state. Entries beyond `end` are obsolete."""

    def commit(self, at: Place) -> None:
        """Record the commit of step `at`, which makes the next state."""
        generation, step = at
        self._generation_of[step + 1] = generation
        self.end = step + 1

    def rollback(self, to: Place) -> Place | None:
        """Begin a generation at an earlier state. Return its previous place, or None if it is not in the chain."""
        generation, step = to
        previous_place = self.place_of(step)
        self.generation = generation
        self.end = step
        self._generation_of[step] = generation
        return previous_place

    def place_of(self, step: int) -> Place | None:
        """Return the place of state number `step`, or None if the chain has no such state."""
        return (self._generation_of[step], step) if step <= self.end and step in self._generation_of else None
