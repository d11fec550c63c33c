"""Encode and decode SWIM messages in the wire format of the production system.

A payload is compact JSON, in which ids and other byte strings are arrays of decimal numbers.
Membership gossip is thus encoded twice: its updates form a JSON array, and the bytes of that array
become the message's `piggyback`. A type tag selects the decoder. The frame around a payload is `u32
big-endian tag length | tag | payload`, with one message per stream.

Every simulated message is encoded here, so the encoders use byte templates and cache repeated
parts.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeVar

import orjson

from simharness.systems.swim.config import MAX_INCARNATION, MAX_TEXT_BYTES, json_text_bytes
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import STATE_NAMES, MemberState
from simharness.systems.swim.messages import (
    Ack,
    IndirectAck,
    IndirectNack,
    JoinRequest,
    JoinResponse,
    Message,
    MetadataEntry,
    MetadataGossip,
    NameEntry,
    Ping,
    PingReq,
    Record,
    RegistryGossip,
)
from simharness.systems.swim.wire_schema import (
    Body,
    MetadataBody,
    NameBody,
    RecordBody,
    decode_body,
    decode_bytes,
    decode_combined,
    decode_id,
    decode_metadata,
    decode_names,
    decode_updates,
)

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")
TAGS: Final[dict[type, str]] = {
    kind: f"swactor_dist::{kind.__name__}"
    for kind in (
        Ping,
        Ack,
        PingReq,
        IndirectAck,
        IndirectNack,
        JoinRequest,
        JoinResponse,
        RegistryGossip,
        MetadataGossip,
    )
}
"""Type tag by message class."""

U64_MAX: Final = 2**64 - 1
MAX_LOGICAL: Final = 2**62
"""Highest accepted timestamp or generation of a name or of metadata."""

_STATES: Final = {name: MemberState(priority) for priority, name in enumerate(STATE_NAMES)}


class Cache(dict[_Key, _Value]):
    """A dict that fills itself: `cache[key]` returns `compute(key)`. Most messages repeat the same ids and gossip.

    A hit is a plain dict lookup, which is several times faster than a call through `lru_cache`. In
    return there is no record of recent use, so a cache that has reached `size` entries is emptied.
    """

    def __init__(self, compute: Callable[[_Key], _Value], size: int = 4_096) -> None:
        self._compute = compute
        self._size = size

    def __missing__(self, key: _Key) -> _Value:
        if len(self) >= self._size:
            self.clear()
        value = self[key] = self._compute(key)
        return value


class WireError(ValueError):
    """A payload does not match its tag. `tag` and `detail` name the tag and the reason."""

    def __init__(self, tag: str, detail: str) -> None:
        super().__init__(f"{tag}: {detail}")
        self.tag = tag
        self.detail = detail


def frame_overhead(tag: str) -> int:
    """Return the number of bytes around a payload: the length field and the tag."""
    return 4 + len(tag)


# --- encoding -------------------------------------------------------------------------------------------------------


BYTE_ARRAYS: Final = Cache[bytes, bytes](lambda blob: orjson.dumps(list(blob)), 8_192)
"""An id or gossip as a JSON array of decimal bytes."""


def update_json(node: NodeId, state: MemberState, incarnation: int, accuser: NodeId | None = None) -> bytes:
    """Return one membership claim as JSON. Only nodes with Lifeguard add the accuser of a Suspect, in hex."""
    accuser_field = b"" if accuser is None else b',"accuser":"%b"' % accuser.hex().encode()
    return b'{"node_id":%b,"state":"%b","incarnation":%d%b}' % (
        BYTE_ARRAYS[node],
        STATE_NAMES[state].encode(),
        incarnation,
        accuser_field,
    )


def pack_updates(texts: Sequence[bytes]) -> bytes:
    """Return the gossip with these updates: a JSON array, or no bytes if there are none."""
    return b"[%b]" % b",".join(texts) if texts else b""


@lru_cache(maxsize=4_096)
def name_json(entry: NameEntry) -> bytes:
    """Return one registration as JSON."""
    return orjson.dumps(
        {
            "name": entry.name,
            "actor_addr": list(entry.actor_addr),
            "node_id": list(entry.node),
            "timestamp": entry.timestamp,
            "generation": entry.generation,
            "tombstone": entry.tombstone,
        }
    )


@lru_cache(maxsize=4_096)
def metadata_json(entry: MetadataEntry) -> bytes:
    """Return one metadata entry as JSON."""
    return orjson.dumps(
        {
            "node_id": list(entry.node),
            "relay_url": entry.relay_url,
            "node_name": entry.node_name,
            "generation": entry.generation,
        }
    )


def pack_combined(membership: bytes, names: Iterable[NameEntry], metadata: Iterable[MetadataEntry]) -> bytes:
    """Return the three-part gossip of the deployed version: membership as a byte array, names, and metadata."""
    return b'{"membership":%b,"registry":[%b],"metadata":[%b]}' % (
        BYTE_ARRAYS[membership],
        b",".join(map(name_json, names)),
        b",".join(map(metadata_json, metadata)),
    )


GOSSIP_BASE: Final = 4
"""Bytes of non-empty gossip in a message, on top of the costs of its updates."""


def nested_cost(text: bytes) -> int:
    """Return the bytes that one update adds to a message: a list item with its separator, inside a byte array."""
    # The array's two brackets fall away, and the separating comma adds the four bytes `,44,`.
    return len(BYTE_ARRAYS[text]) + 2


_SEQUENCE_FIELDS: Final = Cache[int, bytes](lambda sequence: b',"sequence":%d,"piggyback":' % sequence)


def _probe_parts(message: Any) -> list[bytes]:
    """Return the pieces of a Ping's or Ack's payload, for `encode` to join or `encoded_size` to measure."""
    return [
        b'{"from":',
        BYTE_ARRAYS[message.sender],
        _SEQUENCE_FIELDS[message.sequence],
        BYTE_ARRAYS[message.piggyback],
        _encode_attached_entries(message.names, message.metadata) if message.names or message.metadata else b"}",
    ]


def _encode_attached_entries(names: Iterable[NameEntry], metadata: Iterable[MetadataEntry]) -> bytes:
    """Return the end of a Ping or Ack that carries names or metadata, including the closing brace."""
    return b',"names":[%b],"metadata":[%b]}' % (
        b",".join(map(name_json, names)),
        b",".join(map(metadata_json, metadata)),
    )


RECORDS_BASE: Final = len(_encode_attached_entries((), ()))
"""Bytes of names and metadata in a Ping or an Ack, on top of the entries and their separators."""


_ENCODERS: Final[dict[type, Callable[[Any], bytes]]] = {
    PingReq: lambda message: (
        b'{"from":%b,"target":%b,"sequence":%d,"piggyback":%b%b}'
        % (
            BYTE_ARRAYS[message.sender],
            BYTE_ARRAYS[message.target],
            message.sequence,
            BYTE_ARRAYS[message.piggyback],
            b',"nack":true' if message.nack else b"",
        )
    ),
    IndirectAck: lambda message: (
        b'{"target":%b,"sequence":%d,"piggyback":%b}'
        % (
            BYTE_ARRAYS[message.target],
            message.sequence,
            BYTE_ARRAYS[message.piggyback],
        )
    ),
    IndirectNack: lambda message: (
        b'{"from":%b,"target":%b,"sequence":%d}'
        % (
            BYTE_ARRAYS[message.sender],
            BYTE_ARRAYS[message.target],
            message.sequence,
        )
    ),
    JoinRequest: lambda message: (
        b'{"from":%b%b%b}'
        % (
            BYTE_ARRAYS[message.sender],
            b',"digest":"%b"' % message.digest.encode() if message.digest else b"",
            b',"final":true' if message.final else b"",
        )
    ),
    JoinResponse: lambda message: b'{"members":[%b]}' % b",".join([update_json(*record) for record in message.members]),
    RegistryGossip: lambda message: _encode_entry_message(message, name_json),
    MetadataGossip: lambda message: _encode_entry_message(message, metadata_json),
}


def _encode_entry_message(message: Any, to_json: Callable[[Any], bytes]) -> bytes:
    return b'{"from":%b,"entries":[%b]}' % (BYTE_ARRAYS[message.sender], b",".join(map(to_json, message.entries)))


def encode(message: Message) -> bytes:
    """Return the payload of `message`. Its tag is `TAGS[type(message)]`."""
    kind = type(message)
    return b"".join(_probe_parts(message)) if kind is Ping or kind is Ack else _ENCODERS[kind](message)


def encoded_size(message: Message) -> int:
    """Return `len(encode(message))`. For probes, which are most messages, this needs no payload."""
    kind = type(message)
    if kind is not Ping and kind is not Ack:
        return len(encode(message))
    size = 0
    for part in _probe_parts(message):
        size += len(part)
    return size


# --- decoding -------------------------------------------------------------------------------------------------------


def _to_node_id(array: list[int]) -> NodeId:
    return NodeId(bytes(array))


def _to_record(body: RecordBody) -> Record:
    return Record(_to_node_id(body.node_id), _STATES[body.state], body.incarnation)


def _to_name_entry(body: NameBody) -> NameEntry:
    timestamp = _checked_counter(body.timestamp)
    generation = _checked_counter(body.generation)
    return NameEntry(
        _checked_text(body.name),
        _to_node_id(body.actor_addr),
        _to_node_id(body.node_id),
        timestamp,
        generation,
        body.tombstone,
    )


def _to_metadata_entry(body: MetadataBody) -> MetadataEntry:
    relay_url = None if body.relay_url is None else _checked_text(body.relay_url)
    node_name = None if body.node_name is None else _checked_text(body.node_name)
    return MetadataEntry(_to_node_id(body.node_id), relay_url, node_name, _checked_counter(body.generation))


def _checked_counter(value: int) -> int:
    # An entry with a counter at the end of the range could never be replaced by a newer entry.
    if value > MAX_LOGICAL:
        raise ValueError(f"{value} leaves a logical clock no room")
    return value


def _checked_text(text: str) -> str:
    # A longer text would not fit into the smallest allowed message, so it could not be passed on.
    if json_text_bytes(text) > MAX_TEXT_BYTES:
        raise ValueError(f"a text of more than {MAX_TEXT_BYTES} bytes")
    return text


_DECODED_IDS: Final = Cache[bytes, NodeId](lambda text: _to_node_id(decode_id(text)))
_DECODED_PIGGYBACKS: Final = Cache[bytes, bytes](lambda text: bytes(decode_bytes(text)))


def _checked_sequence(body: Body) -> int:
    if not 0 <= body.sequence <= U64_MAX:
        raise ValueError("the sequence is missing, or does not fit 64 bits")
    return body.sequence


def _to_ping_or_ack(kind: type[Ping] | type[Ack], body: Body) -> Message:
    names = tuple(map(_to_name_entry, decode_names(body.names))) if body.names else ()
    metadata = tuple(map(_to_metadata_entry, decode_metadata(body.metadata))) if body.metadata else ()
    return kind(
        _DECODED_IDS[bytes(body.sender)],
        _checked_sequence(body),
        _DECODED_PIGGYBACKS[bytes(body.piggyback)],
        names,
        metadata,
    )


_READERS: Final[dict[str, Callable[[Body], Message]]] = {
    TAGS[Ping]: lambda body: _to_ping_or_ack(Ping, body),
    TAGS[Ack]: lambda body: _to_ping_or_ack(Ack, body),
    TAGS[PingReq]: lambda body: PingReq(
        sender=_DECODED_IDS[bytes(body.sender)],
        target=_DECODED_IDS[bytes(body.target)],
        sequence=_checked_sequence(body),
        piggyback=_DECODED_PIGGYBACKS[bytes(body.piggyback)],
        nack=body.nack,
    ),
    TAGS[IndirectAck]: lambda body: IndirectAck(
        target=_DECODED_IDS[bytes(body.target)],
        sequence=_checked_sequence(body),
        piggyback=_DECODED_PIGGYBACKS[bytes(body.piggyback)],
    ),
    TAGS[IndirectNack]: lambda body: IndirectNack(
        sender=_DECODED_IDS[bytes(body.sender)],
        target=_DECODED_IDS[bytes(body.target)],
        sequence=_checked_sequence(body),
    ),
    TAGS[JoinRequest]: lambda body: JoinRequest(
        sender=_DECODED_IDS[bytes(body.sender)], digest=body.digest, final=body.final
    ),
    TAGS[JoinResponse]: lambda body: JoinResponse(members=tuple(map(_to_record, decode_updates(body.members)))),
    TAGS[RegistryGossip]: lambda body: RegistryGossip(
        sender=_DECODED_IDS[bytes(body.sender)], entries=tuple(map(_to_name_entry, decode_names(body.entries)))
    ),
    TAGS[MetadataGossip]: lambda body: MetadataGossip(
        sender=_DECODED_IDS[bytes(body.sender)], entries=tuple(map(_to_metadata_entry, decode_metadata(body.entries)))
    ),
}


def decode(tag: str, payload: bytes) -> Message:
    """Decode a payload by its tag. Unknown fields are ignored, and missing gossip is empty.

    Raises:
        WireError: If the tag is unknown, the JSON does not match the message type, a number is out of range, or data follows the
            JSON.
    """
    reader = _READERS.get(tag)
    if reader is None:
        raise WireError(tag, "unknown type tag")
    try:
        return reader(decode_body(payload))
    except ValueError as error:  # msgspec's errors are subclasses of ValueError
        raise WireError(tag, str(error)) from None


class Gossip(NamedTuple):
    """Decoded gossip: the size of its membership part, and its lists."""

    membership_bytes: int
    updates: tuple[Record, ...] = ()
    accusers: tuple[NodeId | None, ...] = ()
    """The accuser of each update: the node that sent the failed probe (Lifeguard). None if the message does not name it."""
    names: tuple[NameEntry, ...] = ()
    metadata: tuple[MetadataEntry, ...] = ()


@lru_cache(maxsize=4_096)
def unpack(piggyback: bytes) -> Gossip:
    """Decode non-empty gossip, plain or combined. Both forms occur in a cluster of mixed versions.

    Cached, because a node repeats its gossip in many messages.

    Raises:
        WireError: If it is neither.
    """
    try:
        if piggyback.startswith(b"{"):
            body = decode_combined(piggyback)
            membership = bytes(body.membership)
            names = tuple(map(_to_name_entry, body.registry))
            metadata = tuple(map(_to_metadata_entry, body.metadata))
            return Gossip(len(membership), *_decode_membership(membership), names, metadata)
        return Gossip(len(piggyback), *_decode_membership(piggyback))
    except ValueError as error:
        raise WireError("piggyback", str(error)) from None


def _decode_membership(membership: bytes) -> tuple[tuple[Record, ...], tuple[NodeId | None, ...]]:
    bodies = decode_updates(membership) if membership else []
    return tuple(map(_to_record, bodies)), tuple(map(_accuser, bodies))


def _accuser(body: RecordBody) -> NodeId | None:
    return None if body.accuser is None else NodeId(bytes.fromhex(body.accuser))


def malformed_claim(record: Record) -> str | None:
    """Return why a claim is invalid, or None if it is valid."""
    if record.incarnation > MAX_INCARNATION:
        return f"incarnation {record.incarnation} is above 2**63-1"
    if record.incarnation == MAX_INCARNATION and record.state is not MemberState.ALIVE:
        return f"{STATE_NAMES[record.state]} at 2**63-1 could not be refuted"
    return None
