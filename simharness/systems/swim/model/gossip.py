"""Reads what a message carries. It does not use the decoder of the node, so that a bug in that one breaks a rule."""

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
    """One update of the membership. Only Lifeguard names the accuser of a Suspect."""

    node: NodeId
    state: MemberState
    incarnation: int
    accuser: NodeId | None = None


class Gossip(NamedTuple):
    """The claims, names and metadata of a message, each in order."""

    claims: tuple[Claim, ...] = ()
    names: tuple[NameEntry, ...] = ()
    metadata: tuple[MetadataEntry, ...] = ()


def gossip_of(message: object) -> Gossip:
    """Return what a message carries; nothing for any other input. The members of a JoinResponse are not gossip.

    A malformed piggyback carries nothing.
    """
    if isinstance(message, Ping | Ack):
        inner = Gossip() if flaw_of(message) else _piggyback(message.piggyback)
        if message.names or message.metadata:
            return Gossip(inner.claims, inner.names + message.names, inner.metadata + message.metadata)
        return inner
    if isinstance(message, PingReq | IndirectAck):
        return Gossip() if flaw_of(message) else _piggyback(message.piggyback)
    if isinstance(message, RegistryGossip):
        return Gossip(names=message.entries)
    return Gossip(metadata=message.entries) if isinstance(message, MetadataGossip) else Gossip()


def flaw_of(message: object) -> str | None:
    """Return why the piggyback of a message is malformed; None if it is not, or if there is none."""
    try:
        _piggyback(getattr(message, "piggyback", b""))
    except ValueError as error:
        return str(error)
    return None


@lru_cache(maxsize=4_096)
def _piggyback(text: bytes) -> Gossip:
    try:
        body = orjson.loads(text or b"[]")
        if isinstance(body, list):
            return Gossip(tuple(map(_claim, body)))
        # The deployed version puts names and metadata around the claims.
        claims = _piggyback(bytes(body["membership"])).claims
        return Gossip(claims, tuple(map(_name, body["registry"])), tuple(map(_metadata, body["metadata"])))
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"a field is missing or wrong: {error}") from None


def _claim(body: dict[str, Any]) -> Claim:
    accuser = NodeId(bytes.fromhex(body["accuser"])) if "accuser" in body else None
    return Claim(NodeId(bytes(body["node_id"])), MemberState[body["state"].upper()], body["incarnation"], accuser)


def _name(body: dict[str, Any]) -> NameEntry:
    address, owner = NodeId(bytes(body["actor_addr"])), NodeId(bytes(body["node_id"]))
    return NameEntry(body["name"], address, owner, body["timestamp"], body["generation"], body["tombstone"])


def _metadata(body: dict[str, Any]) -> MetadataEntry:
    return MetadataEntry(NodeId(bytes(body["node_id"])), body["relay_url"], body["node_name"], body["generation"])
