"""The schema of the event records that the real SWIM deployment ("production") writes.

A record is one flat JSON object, made of the `ENVELOPE` fields and the fields of its type (the
*payload*). Node ids are arrays of 32 bytes. Production has a fixed set of types, and uses `Custom`
for everything else.

`TYPES` is the only table to edit when a type changes. The validators are derived from it, and so is
`SHARED`, which `event_translation` uses to convert between records and simharness events.
"""

from collections.abc import Mapping
from types import NoneType
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args

import msgspec

from simharness.simulator.bundle import files
from simharness.support.units import U32_MAX, U63_MAX
from simharness.systems.swim.ids import ID_BYTES

CUSTOM: Final = "Custom"

NodeBytes = Annotated[
    list[Annotated[int, msgspec.Meta(ge=0, le=255)]], msgspec.Meta(min_length=ID_BYTES, max_length=ID_BYTES)
]
_U32 = Annotated[int, msgspec.Meta(ge=0, le=U32_MAX)]
_U64 = Annotated[int, msgspec.Meta(ge=0)]  # JSON holds no larger integer
_I64 = Annotated[int, msgspec.Meta(le=U63_MAX)]
_State = Literal["Alive", "Suspect", "Dead", "Unknown"]
_Connection = Literal["Direct", "Relay", "Mixed", "None"]
_Outcome = (
    Literal["Success", "Timeout", "Refused", "NoRoute"]
    | Annotated[dict[Literal["Error"], str], msgspec.Meta(min_length=1)]
)

_PROBE: Final = {"target": NodeBytes, "sequence": _U64, "kind": str}
_MESSAGE: Final = {"peer": NodeBytes, "kind": str, "size": _U32}
_SUBPROCESS: Final = {"label": str, "pid": _U64, "command": str}

ENVELOPE: Final[Mapping[str, Any]] = {"node_id": NodeBytes, "monotonic_seq": _U64, "wall_ms": _U64, "type": str}

TYPES: Final[Mapping[str, Mapping[str, Any]]] = {
    "SwimTransition": {"peer": NodeBytes, "from": _State, "to": _State, "reason": str},
    "MessageSent": _MESSAGE,
    "MessageReceived": _MESSAGE,
    "ConnectionCacheHit": {"peer": NodeBytes, "generation": _U64},
    "ConnectionCacheMiss": {"peer": NodeBytes},
    "ConnectionCacheInvalidated": {"peer": NodeBytes, "generation": _U64, "reason": str},
    "NodeMapUpdate": {"peer": NodeBytes, "from_source": str, "accepted": bool},
    "DialStarted": {"peer": NodeBytes, "attempt": _U32, "timeout_ms": _U64},
    "DialOutcome": {"peer": NodeBytes, "attempt": _U32, "outcome": _Outcome, "duration_ms": _U64},
    "SwimProbeSent": _PROBE,
    "SwimProbeAcked": _PROBE,
    "SwimProbeTimedOut": {**_PROBE, "budget_ticks": _U64},
    "GossipReceived": {"source_peer": NodeBytes, "payload_kind": str, "payload_bytes": _U32, "item_count": _U32},
    "SwimMetadataSent": {"version": _U64, "payload_hash": _U64},
    "SwimMetadataReceived": {"peer": NodeBytes, "version": _U64, "payload_hash": _U64},
    "Error": {"component": str, "message": str, "peer": NodeBytes | None},
    CUSTOM: {"kind": str, "fields": Any},
    "IrohConnTypeChanged": {"peer": NodeBytes, "old": _Connection, "new": _Connection},
    "RelayChanged": {"old_url": str | None, "new_url": str | None},
    "RelaySessionStateChanged": {
        "relay_url": str | None,
        "from_status": str,
        "to_status": str,
        "reason": str | None,
    },
    "RelaySessionOpened": {"peer_node_id_hex": str, "at_ms": _U64},
    "RelaySessionClosed": {
        "peer_node_id_hex": str,
        "opened_at_ms": _U64,
        "closed_at_ms": _U64,
        "duration_ms": _U64,
        "close_initiator": str,
        "close_reason": str,
        "bytes_rx": _U64,
        "bytes_tx": _U64,
    },
    "SubprocessSpawned": _SUBPROCESS,
    "SubprocessExited": {**_SUBPROCESS, "exit_code": _I64 | None, "exit_signal": _I64 | None, "uptime_ms": _U64 | None},
    "ProbeSent": {"target": str, "kind": str},
    "ProbeReceived": {"target": str, "kind": str, "rtt_ms": _U64 | None, "outcome": str},
    "InferenceResponseSent": {"target_peer": Any, "request_id": Any, "byte_size": _U64, "send_outcome": str},
}
"""Type -> its fields, in order. A field that may be null may also be missing."""


def _define_validator(name: str, fields: Mapping[str, Any]) -> type[msgspec.Struct]:
    """Return a type that accepts the records with these fields. It ignores other fields."""
    optional = [field for field, schema in fields.items() if schema is Any or NoneType in get_args(schema)]
    declared = [(field, schema, None) if field in optional else (field, schema) for field, schema in fields.items()]
    return msgspec.defstruct(name, declared, kw_only=True)


_ENVELOPE_VALIDATOR: Final = _define_validator("Envelope", ENVELOPE)
_PAYLOAD_VALIDATORS: Final = {name: _define_validator(name, fields) for name, fields in TYPES.items()}


class SharedField(NamedTuple):
    """A field that exists in both formats."""

    event_name: str
    """The field's name in a simharness event."""
    record_name: str
    is_node: bool
    """Whether the value is a node: a name in an event, but an id in a record."""


def _shared_fields(type_name: str) -> tuple[SharedField, ...]:
    fields = []
    for record_name, schema in TYPES[type_name].items():
        event_name = record_name
        if record_name == "kind":
            # A simharness event already uses `kind` for its type.
            event_name = "message_kind" if type_name.startswith("Message") else "probe_kind"
        fields.append(SharedField(event_name, record_name, is_node=schema in (NodeBytes, NodeBytes | None)))
    return tuple(fields)


_TRANSLATED_BY_HAND: Final = (CUSTOM, "DialStarted", "DialOutcome", "ConnectionCacheInvalidated")

SHARED: Final[Mapping[str, tuple[SharedField, ...]]] = {
    name: _shared_fields(name) for name in TYPES if name not in _TRANSLATED_BY_HAND
}
"""The types that can be translated field by field."""


def payload_fault(payload: Any) -> tuple[str, str] | None:
    """Return (field, broken rule) for a payload's first error, or None. Unknown types are valid."""
    return _validate(payload, _PAYLOAD_VALIDATORS.get(payload["type"], msgspec.Struct))


def record_fault(record: Any) -> tuple[str, str] | None:
    """Like `payload_fault`, but check the envelope too. Unknown fields are allowed."""
    return _validate(record, _ENVELOPE_VALIDATOR) or payload_fault(record)


def _validate(value: Any, schema: type[msgspec.Struct]) -> tuple[str, str] | None:
    try:
        msgspec.convert(value, schema)
    except msgspec.ValidationError as error:
        return files.parse_validation_error(error)
    return None
