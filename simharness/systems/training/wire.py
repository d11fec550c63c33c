"""Encodes and decodes messages. The type tag is sent beside the bytes (design, section 6)."""

import struct
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from simharness.systems.training.float_arithmetic import BYTES
from simharness.systems.training.messages import (
    Chunk,
    ChunkRequest,
    Contribution,
    Header,
    Heartbeat,
    Holding,
    Message,
    Params,
    Push,
    Ready,
    StateRequest,
    StateTransfer,
    StepCommit,
    Suspect,
    View,
)
from simharness.systems.training.plan import Member
from simharness.systems.training.state import DIGEST_BYTES

HEADER: Final = struct.Struct("<IIIIHH")


class WireError(ValueError):
    """The bytes are not a message of their tag."""


TAGS: Final[dict[type[Message], str]] = {
    Heartbeat: "HEARTBEAT",
    View: "VIEW",
    Chunk: "CHUNK",
    ChunkRequest: "CHUNK_REQ",
    Ready: "READY",
    StepCommit: "COMMIT",
    Suspect: "SUSPECT",
    StateRequest: "STATE_REQ",
    StateTransfer: "STATE",
    Params: "PARAMS",
    Push: "PUSH",
}

_HEARTBEAT: Final = struct.Struct("<IIIIHHII16sII16sBHx")
_VIEW: Final = struct.Struct("<IIIIHHII16sHH")
_MEMBER: Final = struct.Struct("<HI")
_CHUNK: Final = struct.Struct("<IIIIHHBxHHH")
_CONTRIBUTION: Final = struct.Struct("<HIII")
_CHUNK_REQ: Final = struct.Struct("<IIIIHHBxH")
_READY: Final = struct.Struct("<IIIIHH16s16sIH2x")
_COMMIT: Final = struct.Struct("<IIIIHH16s")
_SUSPECT: Final = struct.Struct("<IIIIHHH2x")
_STATE: Final = struct.Struct("<IIIIHHIII")
_PARAMS: Final = struct.Struct("<IIIIHHI16sH2x")
_PUSH: Final = struct.Struct("<IIIIHHI16sIH2x")
_FIELDS: Final = len(Header._fields)
_ID: Final = 4


def contributions_bytes(contributions: tuple[Contribution, ...]) -> bytes:
    """Return contributions as they travel."""
    return b"".join([_CONTRIBUTION.pack(*each) for each in contributions])


def _ids(ids: tuple[int, ...]) -> bytes:
    return struct.pack(f"<{len(ids)}I", *ids)


def _view(m: View) -> bytes:
    fixed = _VIEW.pack(*m.head, m.last_view, m.last_step, m.digest, m.donor, len(m.members))
    return fixed + b"".join([_MEMBER.pack(*member) for member in m.members])


def _chunk(m: Chunk) -> bytes:
    count = len(m.contributions) // _CONTRIBUTION.size
    return b"".join((_CHUNK.pack(*m.head, m.phase, m.round, m.index, count), m.contributions, m.payload))


def _ready(m: Ready) -> bytes:
    count = sum([each.samples for each in m.contributions])
    fixed = _READY.pack(*m.head, m.reduction, m.base, count, len(m.contributions))
    return fixed + contributions_bytes(m.contributions)


def _state(m: StateTransfer) -> bytes:
    fixed = _STATE.pack(*m.head, m.epoch, m.samples, len(m.weights) // BYTES)
    return b"".join((fixed, m.consumed.to_bytes((m.samples + 7) // 8, "little"), m.weights, m.momentum))


_ENCODE: Final[dict[type[Message], Callable[[Any], bytes]]] = {
    Heartbeat: lambda m: _HEARTBEAT.pack(*m.head, *m.live, *m.disk, m.phase, m.round),
    View: _view,
    Chunk: _chunk,
    ChunkRequest: lambda m: _CHUNK_REQ.pack(*m.head, m.phase, m.round),
    Ready: _ready,
    StepCommit: lambda m: _COMMIT.pack(*m.head, m.reduction),
    Suspect: lambda m: _SUSPECT.pack(*m.head, m.peer),
    StateRequest: lambda m: HEADER.pack(*m.head),
    StateTransfer: _state,
    Params: lambda m: _PARAMS.pack(*m.head, m.epoch, m.base, len(m.ids)) + _ids(m.ids) + m.weights,
    Push: lambda m: _PUSH.pack(*m.head, m.seq, m.base, m.count, len(m.ids)) + _ids(m.ids) + m.payload,
}


def encode(message: Message) -> bytes:
    """Return the bytes of a message; its tag is `TAGS[type(message)]`."""
    return _ENCODE[type(message)](message)


# --- decoding ------------------------------------------------------------------------------------------------------


def _split(form: struct.Struct, data: bytes) -> tuple[Header, tuple[Any, ...]]:
    """Return the header, and the other fields of fixed size."""
    if len(data) < form.size:
        raise WireError(f"{len(data)} bytes where {form.size} are due")
    fields = form.unpack_from(data)
    return tuple.__new__(Header, fields[:_FIELDS]), fields[_FIELDS:]


def _expect(data: bytes, length: int) -> None:
    if len(data) != length:
        raise WireError(f"{len(data)} bytes where {length} are due")


@lru_cache(maxsize=64)
def contributions_of(data: bytes) -> tuple[Contribution, ...]:
    """Return contributions that travelled as `data`, a whole number of them; each worker of a ring asks for the same ones."""
    return tuple([Contribution(*fields) for fields in _CONTRIBUTION.iter_unpack(data)])


def _read_vector(data: bytes, at: int) -> bytes:
    vector = data[at:]
    if len(vector) % BYTES:
        raise WireError("a vector is not a whole number of floats")
    return vector


def _read_ids_and_vector(data: bytes, at: int, count: int) -> tuple[tuple[int, ...], bytes]:
    if len(data) < at + _ID * count:
        raise WireError("sample ids cut short")
    return struct.unpack_from(f"<{count}I", data, at), _read_vector(data, at + _ID * count)


@lru_cache(maxsize=64)  # a worker that waits repeats its heartbeat
def _to_heartbeat(data: bytes) -> Heartbeat:
    head, fields = _split(_HEARTBEAT, data)
    _expect(data, _HEARTBEAT.size)
    return Heartbeat(head, Holding(*fields[:3]), Holding(*fields[3:6]), *fields[6:])


def _to_view(data: bytes) -> View:
    head, (last_view, last_step, digest, donor, count) = _split(_VIEW, data)
    _expect(data, _VIEW.size + _MEMBER.size * count)
    members = tuple([Member(*pair) for pair in _MEMBER.iter_unpack(data[_VIEW.size :])])
    return View(head, last_view, last_step, digest, donor, members)


def _to_chunk(data: bytes) -> Chunk:
    head, (phase, number, index, count) = _split(_CHUNK, data)
    middle = _CHUNK.size + _CONTRIBUTION.size * count
    if len(data) < middle:
        raise WireError("contributions cut short")
    return Chunk(head, phase, number, index, data[_CHUNK.size : middle], _read_vector(data, middle))


def _to_ready(data: bytes) -> Ready:
    head, (reduction, base, samples, count) = _split(_READY, data)
    _expect(data, _READY.size + _CONTRIBUTION.size * count)
    contributions = contributions_of(data[_READY.size :])
    if sum([each.samples for each in contributions]) != samples:
        raise WireError("the counts of the contributions do not sum to n")
    return Ready(head, reduction, base, contributions)


def _to_state(data: bytes) -> StateTransfer:
    head, (epoch, samples, entries) = _split(_STATE, data)
    at = _STATE.size + (samples + 7) // 8
    _expect(data, at + 2 * BYTES * entries)
    middle = at + BYTES * entries
    return StateTransfer(
        head, epoch, samples, int.from_bytes(data[_STATE.size : at], "little"), data[at:middle], data[middle:]
    )


def _to_params(data: bytes) -> Params:
    head, (epoch, base, count) = _split(_PARAMS, data)
    return Params(head, epoch, base, *_read_ids_and_vector(data, _PARAMS.size, count))


def _to_push(data: bytes) -> Push:
    head, (seq, base, samples, count) = _split(_PUSH, data)
    return Push(head, seq, base, samples, *_read_ids_and_vector(data, _PUSH.size, count))


def _of_fixed_size(kind: type[Message], form: struct.Struct) -> Callable[[bytes], Message]:
    """Return what decodes a message that has a header and plain fields only."""

    def read(data: bytes) -> Message:
        head, fields = _split(form, data)
        _expect(data, form.size)
        return kind(head, *fields)

    return read


_DECODE: Final[dict[str, Callable[[bytes], Message]]] = {
    "HEARTBEAT": _to_heartbeat,
    "VIEW": _to_view,
    "CHUNK": _to_chunk,
    "CHUNK_REQ": _of_fixed_size(ChunkRequest, _CHUNK_REQ),
    "READY": _to_ready,
    "COMMIT": _of_fixed_size(StepCommit, _COMMIT),
    "SUSPECT": _of_fixed_size(Suspect, _SUSPECT),
    "STATE_REQ": _of_fixed_size(StateRequest, HEADER),
    "STATE": _to_state,
    "PARAMS": _to_params,
    "PUSH": _to_push,
}


def decode(tag: str, data: bytes) -> Message:
    """Decode by tag.

    Raises:
        WireError: If the tag is unknown, or the bytes do not decode.
    """
    read = _DECODE.get(tag)
    if read is None:
        raise WireError(f"unknown tag {tag!r}")
    return read(data)


assert DIGEST_BYTES == 16  # noqa: PLR2004  # the forms above spell it
