"""SWIM's implementation of the Codec Protocol, with the bytes and tags of production (§3.3)."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from simharness.extension import Wire
from simharness.systems.swim import wire as swim_wire
from simharness.systems.swim.ids import Directory, NodeId
from simharness.systems.swim.members import STATE_NAMES
from simharness.systems.swim.messages import MetadataEntry, NameEntry, Record

_OPTIONAL: Final = ("names", "metadata", "digest", "final")
"""Fields that are on the wire only if they have a value."""


class Malformed(msgspec.Struct):
    """A payload that does not match its known tag. A node drops it and reports a fault (ruling S3)."""

    tag: str
    payload: bytes
    detail: str


@lru_cache(maxsize=4)
def _directory(peers: tuple[str, ...]) -> Directory:
    return Directory(peers)


class SwimCodec:
    """Encodes and decodes payloads of `systems.swim.wire`. An unknown tag is an error.

    An invalid payload with a known tag becomes `Malformed`.
    """

    def encode(self, message: Any) -> Wire:
        """Encode a SWIM message, or return the original bytes of a malformed one."""
        if type(message) is Malformed:
            return Wire(message.tag, message.payload)
        return Wire(swim_wire.TAGS[type(message)], swim_wire.encode(message))

    def decode(self, wire: Wire) -> Any:
        """Decode by tag.

        Raises:
            ValueError: If the tag is unknown.
        """
        tag, payload = wire.tag, wire.payload
        try:
            return swim_wire.decode(tag, payload)
        except swim_wire.WireError as error:
            if tag not in swim_wire.TAGS.values():
                raise
            return Malformed(tag, payload, error.detail)

    def describe(self, message: Any, peers: Sequence[str]) -> str:
        """Return the text of a message with the names of peers, and its gossip decoded."""
        return _describe(message, _directory(tuple(peers)).name)

    def frame_overhead(self, tag: str) -> int:
        """Return the size of the length field and the tag (ruling N19)."""
        return swim_wire.frame_overhead(tag)


def _describe(message: msgspec.Struct, name: Callable[[NodeId], str]) -> str:
    """Return the fields of a message, with its gossip decoded and names in place of node ids."""
    words = [
        f"{field}={_value(getattr(message, field), name)}"
        for field in message.__struct_fields__
        if field not in ("sender", "piggyback")  # the picture shows the sender
        and (field not in _OPTIONAL or getattr(message, field))
    ]
    blob = getattr(message, "piggyback", b"")
    if blob:
        words.append(_gossip(blob, name))
    return " ".join(words)


@lru_cache(maxsize=256)  # a node repeats its gossip in many messages
def _gossip(blob: bytes, name: Callable[[NodeId], str]) -> str:
    try:
        gossip = swim_wire.unpack(blob)
    except swim_wire.WireError as error:
        return f"gossip: {error}"
    items = [_value(item, name) for item in (*gossip.updates, *gossip.names, *gossip.metadata)]
    return f"gossip: {', '.join(items) or 'none'}"


def _value(value: Any, name: Callable[[NodeId], str]) -> str:
    match value:
        case Record(node, state, incarnation):
            return f"{name(node)} {STATE_NAMES[state]} {incarnation}"
        case NameEntry():
            return f"name {value.name}{' removed' if value.tombstone else ''}"
        case MetadataEntry():
            return f"metadata of {name(value.node)}"
        case tuple():
            return ", ".join(_value(item, name) for item in value)
        case bytes():
            return name(NodeId(value))
        case _:
            return str(value)
