"""Decode the gossip in a message for the model's rules.

Gossip consists of membership claims, name entries and metadata. The claims travel as JSON in a
message's `piggyback` field. This module deliberately does not use the node's decoder (`wire.py`),
so that a bug in that decoder shows up as a broken rule.
"""

from functools import lru_cache
from typing import Any, NamedTuple

import orjson

from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.messages import (
    Ack,
    IndirectAck,
    MetadataEntry,
    MetadataGossip,
    NameEntry,
    Ping,
    PingReq,
    RegistryGossip,
)


class Claim(NamedTuple):
    """A statement about a member. With Lifeguard, a Suspect claim also names the node whose probe failed."""

    node: NodeId
    state: MemberState
    incarnation: int
    accuser: NodeId | None = None

    def without_accuser(self) -> tuple[NodeId, MemberState, int]:
        """Return a tuple that compares equal to the `Record` of this claim."""
        return self.node, self.state, self.incarnation


class Gossip(NamedTuple):
    """The claims, names and metadata of a message, each in order."""

    claims: tuple[Claim, ...] = ()
    names: tuple[NameEntry, ...] = ()
    metadata: tuple[MetadataEntry, ...] = ()


def gossip_of(message: object) -> Gossip:
    """Return the gossip in any input of a node, which is empty if the input is not a message.

    A malformed piggyback counts as empty. The member list in a JoinResponse is not gossip.
    """
    if isinstance(message, Ping | Ack):
        inner = Gossip() if piggyback_error(message) else _decode_piggyback(message.piggyback)
        if message.names or message.metadata:
            return Gossip(inner.claims, inner.names + message.names, inner.metadata + message.metadata)
        return inner
    if isinstance(message, PingReq | IndirectAck):
        return Gossip() if piggyback_error(message) else _decode_piggyback(message.piggyback)
    if isinstance(message, RegistryGossip):
        return Gossip(names=message.entries)
    return Gossip(metadata=message.entries) if isinstance(message, MetadataGossip) else Gossip()


def piggyback_error(message: object) -> str | None:
    """Return why a message's piggyback cannot be decoded, or None if it is valid or absent."""
    try:
        _decode_piggyback(getattr(message, "piggyback", b""))
    except ValueError as error:
        return str(error)
    return None


@lru_cache(maxsize=4_096)
def _decode_piggyback(text: bytes) -> Gossip:
    try:
        body = orjson.loads(text or b"[]")
        if isinstance(body, list):
            return Gossip(tuple(map(_decode_claim, body)))
        # The deployed version puts names and metadata around the claims.
        claims = _decode_piggyback(bytes(body["membership"])).claims
        return Gossip(
            claims, tuple(map(_decode_name, body["registry"])), tuple(map(_decode_metadata, body["metadata"]))
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"a field is missing or wrong: {error}") from None


def _decode_claim(body: dict[str, Any]) -> Claim:
    accuser = NodeId(bytes.fromhex(body["accuser"])) if "accuser" in body else None
    return Claim(NodeId(bytes(body["node_id"])), MemberState[body["state"].upper()], body["incarnation"], accuser)


def _decode_name(body: dict[str, Any]) -> NameEntry:
    address = NodeId(bytes(body["actor_addr"]))
    owner = NodeId(bytes(body["node_id"]))
    return NameEntry(body["name"], address, owner, body["timestamp"], body["generation"], body["tombstone"])


def _decode_metadata(body: dict[str, Any]) -> MetadataEntry:
    return MetadataEntry(NodeId(bytes(body["node_id"])), body["relay_url"], body["node_name"], body["generation"])
