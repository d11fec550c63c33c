"""Adapt SWIM's wire format (`wire.py`) to the simulator's `Codec` interface (§3.3).

The simulator uses the codec to convert between messages and bytes, and to describe messages in
readable form.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from simharness.extension import Wire
from simharness.systems.swim import wire as swim_wire
from simharness.systems.swim.ids import Directory, NodeId
from simharness.systems.swim.members import STATE_NAMES
from simharness.systems.swim.messages import MetadataEntry, NameEntry, Record

_OPTIONAL_FIELDS: Final = ("names", "metadata", "digest", "final")
"""Fields that are on the wire only if they have a value."""


class Malformed(msgspec.Struct):
    """An invalid payload with a known tag. The host drops it and records an `Error` event."""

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
        tag = wire.tag
        payload = wire.payload
        try:
            return swim_wire.decode(tag, payload)
        except swim_wire.WireError as error:
            if tag not in swim_wire.TAGS.values():
                raise
            return Malformed(tag, payload, error.detail)

    def describe(self, message: Any, peers: Sequence[str]) -> str:
        """Return the text of a message with the names of peers, and its gossip decoded."""
        return _describe_message(message, _directory(tuple(peers)).name)

    def frame_overhead(self, tag: str) -> int:
        """Return the bytes that framing adds to a payload: the length field and the tag."""
        return swim_wire.frame_overhead(tag)


def _describe_message(message: msgspec.Struct, host_name: Callable[[NodeId], str]) -> str:
    """Return the fields of a message, with its gossip decoded and names in place of node ids."""
    words = []
    for field in message.__struct_fields__:
        if field in ("sender", "piggyback"):
            continue  # the caller shows the sender, and the gossip follows below
        value = getattr(message, field)
        if value or field not in _OPTIONAL_FIELDS:
            words.append(f"{field}={_describe_value(value, host_name)}")
    piggyback = getattr(message, "piggyback", b"")
    if piggyback:
        words.append(_describe_gossip(piggyback, host_name))
    return " ".join(words)


@lru_cache(maxsize=256)  # a node repeats its gossip in many messages
def _describe_gossip(piggyback: bytes, host_name: Callable[[NodeId], str]) -> str:
    try:
        gossip = swim_wire.unpack(piggyback)
    except swim_wire.WireError as error:
        return f"gossip: {error}"
    items = [_describe_value(item, host_name) for item in (*gossip.updates, *gossip.names, *gossip.metadata)]
    return f"gossip: {', '.join(items) or 'none'}"


def _describe_value(value: Any, host_name: Callable[[NodeId], str]) -> str:
    match value:
        case Record(node, state, incarnation):
            return f"{host_name(node)} {STATE_NAMES[state]} {incarnation}"
        case NameEntry():
            return f"name {value.name}{' removed' if value.tombstone else ''}"
        case MetadataEntry():
            return f"metadata of {host_name(value.node)}"
        case tuple():
            return ", ".join(_describe_value(item, host_name) for item in value)
        case bytes():
            return host_name(NodeId(value))
        case _:
            return str(value)
