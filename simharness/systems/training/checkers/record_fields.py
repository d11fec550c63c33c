"""Reads record fields by name from plain JSON, without trusting their form (ruling K7).

A malformed field is read as a value that matches nothing. So an invariant reports the fault, and this module never raises.
"""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final

import msgspec

from simharness.extension import EvidenceRef, Payload, int_field

DIGEST_BYTES: Final = 16
_U32: Final = 2**32 - 1

Place = tuple[int, int]
"""Generation and step."""


class RecordedContribution(msgspec.Struct, gc=False):
    """A worker's part in a committed step."""

    worker: str
    incarnation: int
    seq: int
    samples: int

    @property
    def name(self) -> tuple[str, int, int]:
        """The name of its gradient."""
        return self.worker, self.incarnation, self.seq


class Gradient(msgspec.Struct, gc=False):
    """A gradient as its worker reported it."""

    generation: int
    view: int
    step: int
    base: str
    ids: tuple[int, ...]
    mark: EvidenceRef

    @property
    def at(self) -> tuple[int, int, int]:
        """The step for which it was computed."""
        return self.generation, self.view, self.step


class RecordedState(msgspec.Struct, gc=False):
    """The digests of a state, in hex."""

    weights: str
    momentum: str
    cursor: str

    @property
    def whole(self) -> str:
        """The digest that names the state, computed over the three digests in order."""
        return _whole(self.weights, self.momentum, self.cursor)

    def other_than(self, other: "RecordedState") -> str:
        """Return which parts differ, in words."""
        names = [name for name in ("weights", "momentum", "cursor") if getattr(self, name) != getattr(other, name)]
        return " and ".join(names)


@lru_cache(maxsize=16)  # each check reads each state, as reported by each worker
def _whole(weights: str, momentum: str, cursor: str) -> str:
    return digest(_bytes(weights) + _bytes(momentum) + _bytes(cursor))


@lru_cache(maxsize=4)
def digest(data: bytes) -> str:
    """Return BLAKE2b with 128 bits, in hex."""
    return blake2b(data, digest_size=DIGEST_BYTES).hexdigest()


def cursor_digest(step: int, epoch: int, bitmap: bytes) -> str:
    """Return the digest of a state's cursor: step and epoch as u32, little-endian, then the bitmap of the consumed samples."""
    return digest((step & _U32).to_bytes(4, "little") + (epoch & _U32).to_bytes(4, "little") + bitmap)


def _bytes(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        return b""


def data_of(event: Payload, field: str) -> bytes | None:
    """Return the bytes of a hex field; None if the field is missing or is not hex."""
    text = event.get(field)
    return _bytes(text) if type(text) is str else None


def word(event: Payload, field: str) -> str:
    """Return a field of text; empty if it is not there."""
    value = event.get(field)
    return value if type(value) is str else ""


def place(event: Payload) -> Place:
    """Return generation and step of a record."""
    generation, step = event.get("generation"), event.get("step")
    return generation if type(generation) is int else 0, step if type(step) is int else 0


def parts(event: Payload, field: str) -> RecordedState | None:
    """Return three digests; None if there are not three."""
    value = event.get(field)
    if type(value) is list and [type(item) for item in value] == [str, str, str]:
        return RecordedState(value[0], value[1], value[2])
    return None


def contributions(event: Payload) -> tuple[RecordedContribution, ...]:
    """Return the contributions of a commit. A malformed one has no worker."""
    parsed = []
    for item in _list(event.get("contributions")):
        match item:
            case [str(), int(), int(), int()]:
                parsed.append(RecordedContribution(*item))
            case _:
                parsed.append(RecordedContribution("", -1, -1, -1))
    return tuple(parsed)


def members(event: Payload) -> dict[str, int]:
    """Return the incarnations of a view's members."""
    incarnations: dict[str, int] = {}
    for item in _list(event.get("members")):
        match item:
            case [str(worker), int(incarnation)]:
                incarnations[worker] = incarnation
    return incarnations


def _list(value: Any) -> list[Any]:
    return value if type(value) is list else []


def mask(ids: Sequence[int]) -> int:
    """Return a set of samples as an integer with their bits set."""
    bits = 0
    for sample in ids:
        bits |= 1 << sample
    return bits


def consumed(event: Payload) -> int | None:
    """Return the consumed samples of a record as a set of bits (bit i of byte i // 8); None if they are missing."""
    data = data_of(event, "consumed")
    return None if data is None else int.from_bytes(data, "little")


def listed(bits: int) -> tuple[int, ...]:
    """Return the samples of a set as a list."""
    return tuple([at for at in range(bits.bit_length()) if bits >> at & 1])


class Gradients:
    """Every gradient of a run by (worker, incarnation, seq). It maps a contribution to its samples."""

    def __init__(self, samples: int) -> None:
        self._samples = samples
        self._found: dict[tuple[str, int, int], Gradient] = {}

    def add(self, worker: str | None, event: Payload, mark: EvidenceRef) -> Gradient | None:
        """Add a `TrainGradient`. Return the gradient of the same name that it replaces, if there is one."""
        ids = tuple([item if type(item) is int else -1 for item in _list(event.get("ids"))])
        generation, step = place(event)
        gradient = Gradient(generation, int_field(event, "view"), step, word(event, "base"), ids, mark)
        name = worker or "", int_field(event, "incarnation"), int_field(event, "seq")
        former = self._found.get(name)
        self._found[name] = gradient
        return former

    def of(self, contribution: RecordedContribution) -> Gradient | None:
        """Return the gradient of a contribution, for whatever step it was computed; None if there is none."""
        return self._found.get(contribution.name)

    def samples_of(self, contribution: RecordedContribution) -> tuple[int, ...] | None:
        """Return the samples of a contribution; None if it has no gradient, or if the gradient's samples are unknown."""
        gradient = self.of(contribution)
        if gradient is None or (gradient.ids and not 0 <= min(gradient.ids) <= max(gradient.ids) < self._samples):
            return None
        return gradient.ids


class Lineage:
    """The generation that made each state: the chain of committed steps that no rollback has undone."""

    def __init__(self) -> None:
        self.generation = 0
        self.end = 0
        """The newest state."""
        self._made = {0: 0}

    def commit(self, at: Place) -> None:
        """Record the commit of step `at`, which makes the next state."""
        generation, step = at
        self._made[step + 1] = generation
        self.end = step + 1

    def rollback(self, to: Place) -> Place | None:
        """Begin a generation at an earlier state. Return where that state was made, or None if it is not in the chain."""
        generation, step = to
        position = self.place_of(step)
        self.generation, self.end = generation, step
        self._made[step] = generation
        return position

    def place_of(self, step: int) -> Place | None:
        """Return where the lineage's state of that step was made; None beyond its end."""
        return (self._made[step], step) if step <= self.end and step in self._made else None
