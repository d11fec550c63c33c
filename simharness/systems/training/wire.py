"""The binary encoding of the training messages in `messages`.

A message is the common header, its fixed-size fields, and then any lists and vectors, all
little-endian. The type is not encoded: the simulator carries it as a tag beside the bytes.

A new message type needs an entry in `TAGS`, `_ENCODE` and `_DECODE`. The encoded lengths determine
simulated transmission times, so even a change of padding can change the course of a run.
"""

import struct
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from simharness.systems.training.float_arithmetic import FLOAT_BYTES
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
"""Generation, view, step, incarnation, sender and flags."""


class WireError(ValueError):
    """The tag is unknown, or the bytes are not a valid message of that type."""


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

_DIGEST: Final = f"{DIGEST_BYTES}s"
_HOLDING: Final = f"II{_DIGEST}"  # generation, step, digest
_MEMBER: Final = struct.Struct("<HI")  # worker, incarnation
_CONTRIBUTION: Final = struct.Struct("<HIII")  # worker, incarnation, seq, samples


def _with_header(fields: str) -> struct.Struct:
    return struct.Struct(HEADER.format + fields)


# The fixed-size part of each message. An `x` is a padding byte.
_HEARTBEAT: Final = _with_header(f"{_HOLDING}{_HOLDING}BHx")  # live, disk, phase, round
_VIEW: Final = _with_header(f"II{_DIGEST}HH")  # last view, last step, digest, donor, member count
_CHUNK: Final = _with_header("BxHHH")  # phase, round, index, contribution count
_CHUNK_REQ: Final = _with_header("BxH")  # phase, round
_READY: Final = _with_header(f"{_DIGEST}{_DIGEST}IH2x")  # reduction, base, samples, contribution count
_COMMIT: Final = _with_header(_DIGEST)  # reduction
_SUSPECT: Final = _with_header("H2x")  # peer
_STATE: Final = _with_header("III")  # epoch, samples, vector length
_PARAMS: Final = _with_header(f"I{_DIGEST}H2x")  # epoch, base, id count
_PUSH: Final = _with_header(f"I{_DIGEST}IH2x")  # seq, base, samples, id count

_HEADER_FIELDS: Final = len(Header._fields)
_SAMPLE_ID_BYTES: Final = 4


def contributions_bytes(contributions: tuple[Contribution, ...]) -> bytes:
    """Encode contributions. There is no length prefix, so encoded lists can be concatenated."""
    return b"".join([_CONTRIBUTION.pack(*contribution) for contribution in contributions])


def _encode_ids(ids: tuple[int, ...]) -> bytes:
    return struct.pack(f"<{len(ids)}I", *ids)


def _encode_view(message: View) -> bytes:
    fixed = _VIEW.pack(
        *message.head, message.last_view, message.last_step, message.digest, message.donor, len(message.members)
    )
    return fixed + b"".join([_MEMBER.pack(*member) for member in message.members])


def _encode_chunk(message: Chunk) -> bytes:
    count = len(message.contributions) // _CONTRIBUTION.size
    return b"".join(
        (
            _CHUNK.pack(*message.head, message.phase, message.round, message.index, count),
            message.contributions,
            message.payload,
        )
    )


def _encode_ready(message: Ready) -> bytes:
    count = sum([contribution.samples for contribution in message.contributions])
    fixed = _READY.pack(*message.head, message.reduction, message.base, count, len(message.contributions))
    return fixed + contributions_bytes(message.contributions)


def _encode_state(message: StateTransfer) -> bytes:
    fixed = _STATE.pack(*message.head, message.epoch, message.samples, len(message.weights) // FLOAT_BYTES)
    return b"".join(
        (fixed, message.consumed.to_bytes((message.samples + 7) // 8, "little"), message.weights, message.momentum)
    )


def _encode_heartbeat(message: Heartbeat) -> bytes:
    return _HEARTBEAT.pack(*message.head, *message.live, *message.disk, message.phase, message.round)


def _encode_params(message: Params) -> bytes:
    fixed = _PARAMS.pack(*message.head, message.epoch, message.base, len(message.ids))
    return fixed + _encode_ids(message.ids) + message.weights


def _encode_push(message: Push) -> bytes:
    fixed = _PUSH.pack(*message.head, message.seq, message.base, message.count, len(message.ids))
    return fixed + _encode_ids(message.ids) + message.payload


_ENCODE: Final[dict[type[Message], Callable[[Any], bytes]]] = {
    Heartbeat: _encode_heartbeat,
    View: _encode_view,
    Chunk: _encode_chunk,
    ChunkRequest: lambda message: _CHUNK_REQ.pack(*message.head, message.phase, message.round),
    Ready: _encode_ready,
    StepCommit: lambda message: _COMMIT.pack(*message.head, message.reduction),
    Suspect: lambda message: _SUSPECT.pack(*message.head, message.peer),
    StateRequest: lambda message: HEADER.pack(*message.head),
    StateTransfer: _encode_state,
    Params: _encode_params,
    Push: _encode_push,
}


def encode(message: Message) -> bytes:
    """Return the bytes of a message; its tag is `TAGS[type(message)]`."""
    return _ENCODE[type(message)](message)


# --- decoding ------------------------------------------------------------------------------------------------------


def _read_fixed_part(layout: struct.Struct, data: bytes) -> tuple[Header, tuple[Any, ...]]:
    """Return the header, and the other fields of fixed size."""
    if len(data) < layout.size:
        raise WireError(f"{len(data)} bytes where {layout.size} are due")
    fields = layout.unpack_from(data)
    # This runs for every message, so skip the slower constructor of the NamedTuple.
    return tuple.__new__(Header, fields[:_HEADER_FIELDS]), fields[_HEADER_FIELDS:]


def _check_length(data: bytes, length: int) -> None:
    if len(data) != length:
        raise WireError(f"{len(data)} bytes where {length} are due")


@lru_cache(maxsize=64)
def contributions_of(data: bytes) -> tuple[Contribution, ...]:
    """Decode the result of `contributions_bytes`. Cached, because all ring members decode the same data."""
    return tuple([Contribution(*fields) for fields in _CONTRIBUTION.iter_unpack(data)])


def _read_vector(data: bytes, offset: int) -> bytes:
    vector = data[offset:]
    if len(vector) % FLOAT_BYTES:
        raise WireError("a vector is not a whole number of floats")
    return vector


def _read_ids_and_vector(data: bytes, offset: int, count: int) -> tuple[tuple[int, ...], bytes]:
    if len(data) < offset + _SAMPLE_ID_BYTES * count:
        raise WireError("sample ids cut short")
    return struct.unpack_from(f"<{count}I", data, offset), _read_vector(data, offset + _SAMPLE_ID_BYTES * count)


@lru_cache(maxsize=64)  # a worker that waits repeats its heartbeat
def _decode_heartbeat(data: bytes) -> Heartbeat:
    head, fields = _read_fixed_part(_HEARTBEAT, data)
    _check_length(data, _HEARTBEAT.size)
    live = Holding(*fields[:3])
    disk = Holding(*fields[3:6])
    phase, round_number = fields[6:]
    return Heartbeat(head, live, disk, phase, round_number)


def _decode_view(data: bytes) -> View:
    head, (last_view, last_step, digest, donor, count) = _read_fixed_part(_VIEW, data)
    _check_length(data, _VIEW.size + _MEMBER.size * count)
    members = tuple([Member(*pair) for pair in _MEMBER.iter_unpack(data[_VIEW.size :])])
    return View(head, last_view, last_step, digest, donor, members)


def _decode_chunk(data: bytes) -> Chunk:
    head, (phase, round_number, index, count) = _read_fixed_part(_CHUNK, data)
    payload_start = _CHUNK.size + _CONTRIBUTION.size * count
    if len(data) < payload_start:
        raise WireError("contributions cut short")
    return Chunk(head, phase, round_number, index, data[_CHUNK.size : payload_start], _read_vector(data, payload_start))


def _decode_ready(data: bytes) -> Ready:
    head, (reduction, base, samples, count) = _read_fixed_part(_READY, data)
    _check_length(data, _READY.size + _CONTRIBUTION.size * count)
    contributions = contributions_of(data[_READY.size :])
    if sum([contribution.samples for contribution in contributions]) != samples:
        raise WireError("the counts of the contributions do not sum to n")
    return Ready(head, reduction, base, contributions)


def _decode_state(data: bytes) -> StateTransfer:
    head, (epoch, samples, entries) = _read_fixed_part(_STATE, data)
    weights_start = _STATE.size + (samples + 7) // 8
    momentum_start = weights_start + FLOAT_BYTES * entries
    _check_length(data, momentum_start + FLOAT_BYTES * entries)
    consumed = int.from_bytes(data[_STATE.size : weights_start], "little")
    return StateTransfer(head, epoch, samples, consumed, data[weights_start:momentum_start], data[momentum_start:])


def _decode_params(data: bytes) -> Params:
    head, (epoch, base, count) = _read_fixed_part(_PARAMS, data)
    return Params(head, epoch, base, *_read_ids_and_vector(data, _PARAMS.size, count))


def _decode_push(data: bytes) -> Push:
    head, (seq, base, samples, count) = _read_fixed_part(_PUSH, data)
    return Push(head, seq, base, samples, *_read_ids_and_vector(data, _PUSH.size, count))


def _fixed_size_decoder(kind: type[Message], layout: struct.Struct) -> Callable[[bytes], Message]:
    """Return a decoder for a message type that has only fixed-size fields."""

    def read(data: bytes) -> Message:
        head, fields = _read_fixed_part(layout, data)
        _check_length(data, layout.size)
        return kind(head, *fields)

    return read


_DECODE: Final[dict[str, Callable[[bytes], Message]]] = {
    "HEARTBEAT": _decode_heartbeat,
    "VIEW": _decode_view,
    "CHUNK": _decode_chunk,
    "CHUNK_REQ": _fixed_size_decoder(ChunkRequest, _CHUNK_REQ),
    "READY": _decode_ready,
    "COMMIT": _fixed_size_decoder(StepCommit, _COMMIT),
    "SUSPECT": _fixed_size_decoder(Suspect, _SUSPECT),
    "STATE_REQ": _fixed_size_decoder(StateRequest, HEADER),
    "STATE": _decode_state,
    "PARAMS": _decode_params,
    "PUSH": _decode_push,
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
