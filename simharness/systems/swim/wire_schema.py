"""The JSON schemas of SWIM's messages.

msgspec checks types and ranges against these structs while it parses. `wire.py` calls the decoders
below, and converts their results into the types of `messages.py`.
"""

from typing import Annotated, Final, Literal

import msgspec

from simharness.systems.swim.ids import ID_BYTES

_Byte = Annotated[int, msgspec.Meta(ge=0, le=255)]
_Id = Annotated[list[_Byte], msgspec.Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
_Hex = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]
_Natural = Annotated[int, msgspec.Meta(ge=0)]
_MISSING: Final = msgspec.Raw(b"")


class Body(msgspec.Struct, rename={"sender": "from"}, gc=False):
    """The union of the fields of all message types. `wire.py` reads those that the message's tag requires.

    `Raw` fields are decoded in a second step. That lets `wire.py` cache repeated ids and gossip,
    and choose the type of `entries` by the tag. The defaults `_MISSING` and -1 are invalid on
    purpose, so that reading a required field fails if it was absent.
    """

    sender: msgspec.Raw = _MISSING
    target: msgspec.Raw = _MISSING
    sequence: int = -1
    piggyback: msgspec.Raw = msgspec.Raw(b"[]")
    nack: bool = False
    members: msgspec.Raw = _MISSING
    entries: msgspec.Raw = _MISSING
    names: msgspec.Raw = _MISSING
    metadata: msgspec.Raw = _MISSING
    digest: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{0,64}$")] = ""
    final: bool = False


class RecordBody(msgspec.Struct):
    """One claim about a member."""

    node_id: _Id
    state: Literal["Alive", "Suspect", "Dead"]
    incarnation: _Natural
    accuser: _Hex | None = None


class NameBody(msgspec.Struct):
    """One registration of a name."""

    name: str
    actor_addr: _Id
    node_id: _Id
    timestamp: _Natural
    generation: _Natural
    tombstone: bool


class MetadataBody(msgspec.Struct):
    """The metadata of one node."""

    node_id: _Id
    relay_url: str | None
    node_name: str | None
    generation: _Natural


class CombinedBody(msgspec.Struct):
    """The piggyback of the deployed production version, which wraps the encoded claims with names and metadata."""

    membership: list[_Byte]
    registry: list[NameBody] = []
    metadata: list[MetadataBody] = []


decode_body = msgspec.json.Decoder(Body).decode
decode_id = msgspec.json.Decoder(_Id).decode
decode_bytes = msgspec.json.Decoder(list[_Byte]).decode
decode_updates = msgspec.json.Decoder(list[RecordBody]).decode
decode_names = msgspec.json.Decoder(list[NameBody]).decode
decode_metadata = msgspec.json.Decoder(list[MetadataBody]).decode
decode_combined = msgspec.json.Decoder(CombinedBody).decode
