"""The types of production's event records, their fields, and the names of the same fields in events of a bundle.

A record is one flat object: an envelope (`node_id`, `monotonic_seq`, `wall_ms`, `type`) and the fields of its type. Node ids are
arrays of 32 bytes. Production has a fixed set of types; other events use the type `Custom`.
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
_SIZED: Final = {"peer": NodeBytes, "kind": str, "size": _U32}
_SUBPROCESS: Final = {"label": str, "pid": _U64, "command": str}

ENVELOPE: Final[Mapping[str, Any]] = {"node_id": NodeBytes, "monotonic_seq": _U64, "wall_ms": _U64, "type": str}

TYPES: Final[Mapping[str, Mapping[str, Any]]] = {
    "SwimTransition": {"peer": NodeBytes, "from": _State, "to": _State, "reason": str},
    "MessageSent": _SIZED,
    "MessageReceived": _SIZED,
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


def _struct(name: str, fields: Mapping[str, Any]) -> type[msgspec.Struct]:
    """Return a type that accepts the records with these fields. It ignores other fields."""
    optional = [field for field, form in fields.items() if form is Any or NoneType in get_args(form)]
    declared = [(field, form, None) if field in optional else (field, form) for field, form in fields.items()]
    return msgspec.defstruct(name, declared, kw_only=True)


_ENVELOPE: Final = _struct("Envelope", ENVELOPE)
_PAYLOADS: Final = {name: _struct(name, fields) for name, fields in TYPES.items()}


class SharedField(NamedTuple):
    """A field that exists in both formats."""

    ours: str
    theirs: str
    is_node: bool


def _ours(kind: str, field: str) -> str:
    """Return the name in a bundle of a production field. In a bundle, `kind` is the type itself."""
    if field != "kind":
        return field
    return "message_kind" if kind.startswith("Message") else "probe_kind"


SHARED: Final[Mapping[str, tuple[SharedField, ...]]] = {
    name: tuple(
        SharedField(_ours(name, field), field, form in (NodeBytes, NodeBytes | None)) for field, form in fields.items()
    )
    for name, fields in TYPES.items()
    if name not in (CUSTOM, "DialStarted", "DialOutcome", "ConnectionCacheInvalidated")
}
"""The types that also exist in a bundle, with their fields. Three types on connections differ there (`event_translation`)."""


def payload_fault(payload: Any) -> tuple[str, str] | None:
    """Return the first mistake in the fields of a record's type as (field, rule), or None. Unknown types are allowed."""
    return _fault(payload, _PAYLOADS.get(payload["type"], msgspec.Struct))


def record_fault(record: Any) -> tuple[str, str] | None:
    """Return the first mistake of an event record as (field, rule), or None. Unknown types and unknown fields are allowed."""
    return _fault(record, _ENVELOPE) or payload_fault(record)


def _fault(value: Any, form: type[msgspec.Struct]) -> tuple[str, str] | None:
    try:
        msgspec.convert(value, form)
    except msgspec.ValidationError as error:
        return files.fault_of(error)
    return None
