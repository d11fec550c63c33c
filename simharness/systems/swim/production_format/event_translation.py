"""Translates events of a bundle into production's event records, and back (ruling B11).

An event whose kind and fields match a production type is written as that type. Any other event is written as `Custom`, with its
kind and fields unchanged (R5). The translation back therefore restores the original event.
"""

from typing import Any, Final, NamedTuple

from simharness.support.units import NS_PER_MS
from simharness.systems.swim.production_format.event_types import CUSTOM, ENVELOPE, SHARED, payload_fault
from simharness.systems.swim.production_format.node_names import NodeNames, is_hex_id

DIAL_TIMEOUT_MS: Final = 10_000
"""Production's constant. Every simulated dial is exported as a first attempt."""

_TAGS: Final = {
    **dict.fromkeys(("DialStart", "DialOutcome", "CacheStateChange"), "engine"),
    **dict.fromkeys(("DropOnSend", "SendFailed", "DropOnDelivery", "Delivered"), "engine"),
    **dict.fromkeys(("RelayEnqueue", "RelayDequeue", "RelayDrop"), "relay"),
    **dict.fromkeys(("register_name", "worker_exited", "stage_lifecycle"), "stage"),
    **dict.fromkeys(("SubprocessSpawned", "SubprocessExited", "worker_ready"), "stage"),
    "Mutation": "mutation",
}
_SWIM_TYPES: Final = (
    *("SwimTransition", "SwimProbeSent", "SwimProbeAcked", "SwimProbeTimedOut", "GossipReceived", "MessageSent"),
    *("MessageReceived", "SwimMetadataSent", "SwimMetadataReceived", "SwimIncarnationBumped", "Error"),
)


class Emitter(NamedTuple):
    """The node that wrote an event: a host, a relay or the engine."""

    name: str
    dialled_ns: dict[str, int]
    """When this node last started a dial, by target. `to_production` updates it."""


def to_production(event: dict[str, Any], emitter: Emitter, at_ns: int, names: NodeNames) -> dict[str, Any]:
    """Return the payload of an event: its `type`, then the fields of that type."""
    kind = event.get("kind")
    match kind:
        case "DialStart":
            typed = _dial_start(event, emitter, at_ns, names)
        case "DialOutcome":
            typed = _dial_outcome(event, emitter, at_ns, names)
        case str() if kind in SHARED:
            typed = _shared(kind, event, names)
        case _:
            typed = None
    return _custom(event) if typed is None else typed


def from_production(record: dict[str, Any], emitter: str, names: NodeNames) -> dict[str, Any]:
    """Return the event of a record. An event of an unknown type keeps its fields and its type name."""
    name = record["type"]
    if name == CUSTOM:
        return _uncustom(record["kind"], record.get("fields"), names)
    edge = {"from": emitter, "to": names.name_of(record["peer"])} if type(record.get("peer")) is list else {}
    match name:
        case "DialStarted":
            return {"kind": "DialStart", **edge}
        case "DialOutcome":
            return {"kind": "DialOutcome", **edge, "warm": record["outcome"] == "Success"}
        case "ConnectionCacheInvalidated":
            return {"kind": "CacheStateChange", **edge, "transition": "invalidated"}
    fields = SHARED.get(name)
    if fields is None:
        return {"kind": name, "fields": {field: value for field, value in record.items() if field not in ENVELOPE}}
    event = {"kind": name}
    for ours, theirs, is_node in fields:
        value = record.get(theirs)
        event[ours] = names.name_of(value) if is_node and value is not None else value
    return event


def tag_of(kind: Any) -> str:
    """Return the default `kind_tag` of an event of this kind."""
    return "swim" if kind in _SWIM_TYPES else _TAGS.get(kind, "production")


def _shared(kind: str, event: dict[str, Any], names: NodeNames) -> dict[str, Any] | None:
    """Return the payload of an event whose kind also exists in production, or None if its fields do not match."""
    fields = SHARED[kind]
    if len(event) != len(fields) + 1 or not all(field.ours in event for field in fields):
        return None
    payload: dict[str, Any] = {"type": kind}
    for ours, theirs, is_node in fields:
        value = event[ours]
        if is_node and value is not None:
            value = names.id_of(value) if type(value) is str else None
            if value is None:
                return None
        payload[theirs] = value
    return payload if payload_fault(payload) is None else None


def _dial_start(event: dict[str, Any], emitter: Emitter, at_ns: int, names: NodeNames) -> dict[str, Any] | None:
    target = _target(event, emitter, ["kind", "from", "to"], names)
    if target is None:
        return None
    emitter.dialled_ns[event["to"]] = at_ns
    return {"type": "DialStarted", "peer": target, "attempt": 1, "timeout_ms": DIAL_TIMEOUT_MS}


def _dial_outcome(event: dict[str, Any], emitter: Emitter, at_ns: int, names: NodeNames) -> dict[str, Any] | None:
    target = _target(event, emitter, ["kind", "from", "to", "warm"], names)
    if target is None or type(event["warm"]) is not bool or event["to"] not in emitter.dialled_ns:
        return None
    duration_ms = (at_ns - emitter.dialled_ns[event["to"]]) // NS_PER_MS
    outcome = "Success" if event["warm"] else "Timeout"
    return {"type": "DialOutcome", "peer": target, "attempt": 1, "outcome": outcome, "duration_ms": duration_ms}


def _target(event: dict[str, Any], emitter: Emitter, fields: list[str], names: NodeNames) -> list[int] | None:
    """Return the target of a dial by the emitter, or None if the event is not such a dial."""
    if [*event] != fields or event["from"] != emitter.name or type(event["to"]) is not str:
        return None
    return names.id_of(event["to"])


def _custom(event: dict[str, Any]) -> dict[str, Any]:
    """Wrap an event as `Custom`. If its kind is not a string, the whole event is wrapped under an empty name."""
    kind = event.get("kind")
    if type(kind) is not str or not kind:
        return {"type": CUSTOM, "kind": "", "fields": event}
    return {"type": CUSTOM, "kind": kind, "fields": {field: value for field, value in event.items() if field != "kind"}}


def _uncustom(kind: str, fields: Any, names: NodeNames) -> dict[str, Any]:
    if type(fields) is not dict or (kind and "kind" in fields):
        return {"kind": kind, "fields": fields}
    if not kind:
        return dict(fields)
    if kind == "register_name" and all(name in fields for name in ("name", "actor_addr_hex", "our_node_id_hex")):
        return _registered(fields, names)
    return {"kind": kind, **fields}


def _registered(fields: dict[str, Any], names: NodeNames) -> dict[str, Any]:
    """Translate the fields of production's first version of `register_name` into those of §6A.4."""
    owner = fields["our_node_id_hex"]
    known = names.name_of(bytes.fromhex(owner)) if is_hex_id(owner) else owner
    return {"kind": "register_name", "name": fields["name"], "address": fields["actor_addr_hex"], "peer_node_id": known}
