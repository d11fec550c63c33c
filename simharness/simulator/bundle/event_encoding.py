"""Encode events and state snapshots as the JSON that a bundle stores (§9.2, §9.3).

Each payload is wrapped in an *envelope*, an object that adds the time, the host and the kind tag. An
event takes one compact line, and a snapshot one indented file. Digests are computed from these bytes,
so the key order is fixed. Floats are refused, because not every reader would restore them exactly.
"""

from typing import Any, Final, NoReturn

import msgspec
import orjson

from simharness.simulator.engine.records import EventRecord, MutationRecord, SnapshotRecord
from simharness.simulator.scenario.scenario import ID_RULE, is_valid_id
from simharness.support.canonical_json import pretty, unwritable
from simharness.support.errors import EngineAbort
from simharness.support.units import U64_MAX


def _refuse_float(literal: str) -> NoReturn:
    raise ValueError(f"float {literal} is not JSON without floats")


_DUMPS: Final = orjson.dumps
_WITHOUT_FLOATS: Final = msgspec.json.Decoder(float_hook=_refuse_float)
"""Rejects floats while it parses, so that long snapshots need no second pass."""


def encode_line(record: EventRecord | MutationRecord, envelope: dict[str, Any] | None = None) -> bytes:
    """Return the event line of `record`, newline included. Passing the same empty `envelope` for many lines saves time.

    Raises:
        EngineAbort: `unwritable-event`, if the payload is not JSON, or contains floats.
    """
    event = record.event
    # Most payloads are flat and hold plain values. Only the others need the slower search for nested floats.
    if type(event) is not dict:
        _check_event(record, event)
    for value in event.values():
        if (
            type(value) is not str
            and type(value) is not int
            and value is not None
            and value is not True
            and unwritable(value)
        ):
            _check_event(record, event)
    if envelope is None:
        envelope = {}
    envelope["virtual_time_ns"] = record.virtual_time_ns
    envelope["host_id"] = record.host_id
    envelope["kind_tag"] = record.kind_tag
    envelope["event"] = event
    try:
        line: bytes = _DUMPS(envelope)
    except TypeError as error:  # an integer beyond 64 bits, a key that is not a string, a lone surrogate
        raise _unwritable_event(record, str(error)) from None
    # Concatenating also makes an exact-size copy. orjson over-allocates, which slows down buffered lines.
    return line + b"\n"


def encode_snapshot(record: SnapshotRecord) -> bytes:
    """Return the envelope of `record` as indented JSON, without a final newline.

    Raises:
        EngineAbort: `unwritable-snapshot`, if the host's bytes are not one JSON object without floats.
    """
    try:
        return pretty(
            {
                "virtual_time_ns": record.virtual_time_ns,
                "host_id": record.host_id,
                "kind_tag": record.kind_tag,
                "snapshot": snapshot_object(record),
            }
        )
    except TypeError as error:  # an integer beyond 64 bits
        raise _unwritable_snapshot(record, str(error)) from None


def snapshot_object(record: SnapshotRecord) -> dict[str, Any]:
    """Return the host's JSON object in `record`.

    Raises:
        EngineAbort: `unwritable-snapshot`, if it is not one JSON object, or contains a float.
    """
    try:
        snapshot = _WITHOUT_FLOATS.decode(record.snapshot)
    except ValueError as error:
        raise _unwritable_snapshot(record, str(error)) from None
    if type(snapshot) is not dict:
        raise _unwritable_snapshot(record, "a snapshot is one JSON object")
    return snapshot


def read_envelope(value: Any, payload: str) -> tuple[int, str | None, str, dict[str, Any]]:
    """Return the time, host, kind tag and body of an envelope. `payload` is the body's key: "event" or "snapshot".

    Raises:
        ValueError: If it has other keys, another order of keys, or other types.
    """
    if not isinstance(value, dict) or [*value] != ["virtual_time_ns", "host_id", "kind_tag", payload]:
        raise ValueError(f"must be an object of virtual_time_ns, host_id, kind_tag, {payload}")
    at_ns = value["virtual_time_ns"]
    host_id = value["host_id"]
    kind_tag = value["kind_tag"]
    body = value[payload]
    if type(at_ns) is not int or not 0 <= at_ns <= U64_MAX:
        raise ValueError("virtual_time_ns must be an unsigned 64-bit integer")
    if host_id is not None and not (type(host_id) is str and is_valid_id(host_id)):
        raise ValueError(f"host_id must be null or an id; {ID_RULE}")
    if type(kind_tag) is not str or type(body) is not dict:
        raise ValueError(f"kind_tag must be a string and {payload} an object")
    return at_ns, host_id, kind_tag, body


def _check_event(record: EventRecord | MutationRecord, event: Any) -> None:
    reason = unwritable(event) if isinstance(event, dict) else "an event is one JSON object"
    if reason is not None:
        raise _unwritable_event(record, reason)


def _unwritable_event(record: EventRecord | MutationRecord, reason: str) -> EngineAbort:
    return EngineAbort(rule="unwritable-event", detail=reason, host_id=record.host_id, at_ns=record.virtual_time_ns)


def _unwritable_snapshot(record: SnapshotRecord, reason: str) -> EngineAbort:
    return EngineAbort(rule="unwritable-snapshot", detail=reason, host_id=record.host_id, at_ns=record.virtual_time_ns)
