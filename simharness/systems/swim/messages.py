"""The messages that SWIM nodes exchange. `wire.py` encodes and decodes them.

Ping, Ack, PingReq, IndirectAck and IndirectNack detect failures. An answer repeats the `sequence`
of its request, and `piggyback` holds membership gossip that is already encoded as JSON. The other
messages transfer state when a node joins, compares its state with a peer, or leaves.
"""

from typing import NamedTuple

import msgspec

from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberState


class Record(NamedTuple):
    """One claim about one node: an update in gossip, or an entry of a JoinResponse."""

    node: NodeId
    state: MemberState
    incarnation: int


class NameEntry(NamedTuple):
    """A registration of `name` at the address `actor_addr`, or its withdrawal if `tombstone` is set.

    `node` is the owner. `timestamp` comes from a logical clock, and `generation` counts the owner's
    writes to this name. `names.rank` decides between competing entries.
    """

    name: str
    actor_addr: NodeId
    node: NodeId
    timestamp: int
    generation: int
    tombstone: bool


class MetadataEntry(NamedTuple):
    """Metadata that a node publishes about itself. The higher generation wins."""

    node: NodeId
    relay_url: str | None
    node_name: str | None
    generation: int


class Ping(msgspec.Struct, frozen=True, gc=False):
    """A direct or relayed probe. The receiver answers `sender` with an Ack of the same sequence."""

    sender: NodeId
    sequence: int
    piggyback: bytes = b""
    names: tuple[NameEntry, ...] = ()
    metadata: tuple[MetadataEntry, ...] = ()


class Ack(msgspec.Struct, frozen=True, gc=False):
    """Answer to a Ping."""

    sender: NodeId
    sequence: int
    piggyback: bytes = b""
    names: tuple[NameEntry, ...] = ()
    metadata: tuple[MetadataEntry, ...] = ()


class PingReq(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Asks a relay to ping `target`. With `nack` (Lifeguard), the relay also reports if no answer has come in time."""

    sender: NodeId
    target: NodeId
    sequence: int
    piggyback: bytes = b""
    nack: bool = False


class IndirectAck(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A relay reports that `target` answered. There is no sender field: the message counts as a sign of life of the target only."""

    target: NodeId
    sequence: int
    piggyback: bytes = b""


class IndirectNack(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A relay reports that `target` has not answered yet (Lifeguard). It shows that the relay and the link to it work."""

    sender: NodeId
    target: NodeId
    sequence: int


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Asks for the members, names and metadata of the receiver, unless they have this `digest`.

    If the request has a digest and is not `final`, the receiver asks in return. The deployed
    version knows neither field.
    """

    sender: NodeId
    digest: str = ""
    final: bool = False


class JoinResponse(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The membership of a node, or a part of it. The last record of every part is the node's own, and so identifies the sender."""

    members: tuple[Record, ...]


class RegistryGossip(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Names that follow a JoinResponse, or that a process withdraws when it ends."""

    sender: NodeId
    entries: tuple[NameEntry, ...]


class MetadataGossip(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Metadata that follows a JoinResponse."""

    sender: NodeId
    entries: tuple[MetadataEntry, ...]


Message = (
    Ping | Ack | PingReq | IndirectAck | IndirectNack | JoinRequest | JoinResponse | RegistryGossip | MetadataGossip
)
