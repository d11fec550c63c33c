"""Translate between simharness events and the records of the real SWIM deployment ("production").

An *event* has a `kind` and refers to nodes by name. A *record* has a `type` and refers to nodes by
32-byte id. Its *payload* is the type and that type's fields, which `event_types` lists.

Exporting must be lossless. An event is therefore given a production type only if its fields match
that type exactly. Otherwise the `_*_payload` helpers return None, and the event is wrapped unchanged
in a `Custom` record. Dials (connection attempts) differ between the formats and have their own code.
"""

from typing import Any, Final, NamedTuple

from simharness.support.units import NS_PER_MS
from simharness.systems.swim.production_format.event_types import CUSTOM, ENVELOPE, SHARED, payload_fault
from simharness.systems.swim.production_format.node_names import NodeNames, is_hex_id

DIAL_TIMEOUT_MS: Final = 10_000
"""The dial timeout that production uses."""

_TAGS: Final = {
    **dict.fromkeys(("DialStart", "DialOutcome", "CacheStateChange"), "engine"),
    **dict.fromkeys(("DropOnSend", "SendFailed", "DropOnDelivery", "Delivered"), "engine"),
    **dict.fromkeys(("RelayEnqueue", "RelayDequeue", "RelayDrop"), "relay"),
    **dict.fromkeys(("register_name", "worker_exited", "stage_lifecycle"), "stage"),
    **dict.fromkeys(("SubprocessSpawned", "SubprocessExited", "worker_ready"), "stage"),
    "Mutation": "mutation",
}
_SWIM_TYPES: Final = (
    "SwimTransition",
    "SwimProbeSent",
    "SwimProbeAcked",
    "SwimProbeTimedOut",
    "GossipReceived",
    "MessageSent",
    "MessageReceived",
    "SwimMetadataSent",
    "SwimMetadataReceived",
    "SwimIncarnationBumped",
    "Error",
)


class Emitter(NamedTuple):
    """The node that wrote an event: a host, a relay or the engine."""

    name: str
    dialled_ns: dict[str, int]
    """When this node last started a dial, by target. `to_production` updates it."""


def to_production(event: dict[str, Any], emitter: Emitter, at_ns: int, names: NodeNames) -> dict[str, Any]:
    """Translate an event into a payload. Pass each emitter's events in order, so that dials can be timed."""
    kind = event.get("kind")
    match kind:
        case "DialStart":
            payload = _dial_start_payload(event, emitter, at_ns, names)
        case "DialOutcome":
            payload = _dial_outcome_payload(event, emitter, at_ns, names)
        case str() if kind in SHARED:
            payload = _shared_payload(kind, event, names)
        case _:
            payload = None
    return _wrap_custom(event) if payload is None else payload


def from_production(record: dict[str, Any], emitter: str, names: NodeNames) -> dict[str, Any]:
    """Translate a record into an event. A record of an unknown type keeps its type name and fields."""
    name = record["type"]
    if name == CUSTOM:
        return _unwrap_custom(record["kind"], record.get("fields"), names)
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
    for event_field, record_field, is_node in fields:
        value = record.get(record_field)
        event[event_field] = names.name_of(value) if is_node and value is not None else value
    return event


def tag_of(kind: Any) -> str:
    """Infer the `kind_tag` (the component that emits an event), which production does not record."""
    return "swim" if kind in _SWIM_TYPES else _TAGS.get(kind, "production")


def _shared_payload(kind: str, event: dict[str, Any], names: NodeNames) -> dict[str, Any] | None:
    """Return the payload of an event whose kind also exists in production, or None if its fields do not match."""
    fields = SHARED[kind]
    expected_count = len(fields) + 1  # plus `kind`
    if len(event) != expected_count or not all(field.event_name in event for field in fields):
        return None
    payload: dict[str, Any] = {"type": kind}
    for event_field, record_field, is_node in fields:
        value = event[event_field]
        if is_node and value is not None:
            value = names.id_of(value) if type(value) is str else None
            if value is None:
                return None
        payload[record_field] = value
    return payload if payload_fault(payload) is None else None


def _dial_start_payload(event: dict[str, Any], emitter: Emitter, at_ns: int, names: NodeNames) -> dict[str, Any] | None:
    target = _dial_target_id(event, emitter, ["kind", "from", "to"], names)
    if target is None:
        return None
    emitter.dialled_ns[event["to"]] = at_ns
    return {"type": "DialStarted", "peer": target, "attempt": 1, "timeout_ms": DIAL_TIMEOUT_MS}


def _dial_outcome_payload(
    event: dict[str, Any], emitter: Emitter, at_ns: int, names: NodeNames
) -> dict[str, Any] | None:
    target = _dial_target_id(event, emitter, ["kind", "from", "to", "warm"], names)
    if target is None or type(event["warm"]) is not bool or event["to"] not in emitter.dialled_ns:
        return None
    duration_ms = (at_ns - emitter.dialled_ns[event["to"]]) // NS_PER_MS
    outcome = "Success" if event["warm"] else "Timeout"
    return {"type": "DialOutcome", "peer": target, "attempt": 1, "outcome": outcome, "duration_ms": duration_ms}


def _dial_target_id(event: dict[str, Any], emitter: Emitter, fields: list[str], names: NodeNames) -> list[int] | None:
    """Return the id of the dialled node, or None unless this is the emitter's dial with exactly `fields`."""
    if [*event] != fields or event["from"] != emitter.name or type(event["to"]) is not str:
        return None
    return names.id_of(event["to"])


def _wrap_custom(event: dict[str, Any]) -> dict[str, Any]:
    """Wrap an event as `Custom`. If its kind is not a string, the whole event is wrapped under an empty name."""
    kind = event.get("kind")
    if type(kind) is not str or not kind:
        return {"type": CUSTOM, "kind": "", "fields": event}
    return {"type": CUSTOM, "kind": kind, "fields": {field: value for field, value in event.items() if field != "kind"}}


def _unwrap_custom(kind: str, fields: Any, names: NodeNames) -> dict[str, Any]:
    if type(fields) is not dict or (kind and "kind" in fields):
        # These fields cannot be merged with the event's `kind`, so they stay nested.
        return {"kind": kind, "fields": fields}
    if not kind:
        return dict(fields)
    if kind == "register_name" and all(name in fields for name in ("name", "actor_addr_hex", "our_node_id_hex")):
        return _upgrade_registration(fields, names)
    return {"kind": kind, **fields}


def _upgrade_registration(fields: dict[str, Any], names: NodeNames) -> dict[str, Any]:
    """Convert production's original `register_name` record to the fields of specification §6A.4."""
    owner = fields["our_node_id_hex"]
    owner_name = names.name_of(bytes.fromhex(owner)) if is_hex_id(owner) else owner
    return {
        "kind": "register_name",
        "name": fields["name"],
        "address": fields["actor_addr_hex"],
        "peer_node_id": owner_name,
    }
