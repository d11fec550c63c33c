"""The events that a run records for single messages, because an assertion or a check needs them."""

from typing import Any, Final

from simharness.model.host import Kind, Wire
from simharness.model.scenario import Scenario

_HEAD_BYTES: Final = 20
"""The number of payload bytes in a `Delivered` event."""


def records_sizes(scenario: Scenario, kind: Kind) -> bool:
    """Return whether the run records the sizes of a kind's messages: an assertion needs them, and the kind does not record them."""
    judged = any(assertion.reads_message_sizes for assertion in scenario.assertions)
    return judged and "MessageSent" not in (kind.event_kinds or ())


def sent_event(target: str, wire: Wire) -> dict[str, Any]:
    """Return the event of a message that was sent."""
    return {"kind": "MessageSent", "peer": target, "message_kind": wire.tag, "size": len(wire.payload)}


def delivered_event(source: str, target: str, wire: Wire, byte_len: int, sent_at_ns: int) -> dict[str, Any]:
    """Return the event of a message that was delivered. `byte_len` includes what the transport adds."""
    return {
        "kind": "Delivered",
        "from": source,
        "to": target,
        "type_tag": wire.tag,
        "byte_len": byte_len,
        "sent_at_ns": sent_at_ns,
        "head": wire.payload[:_HEAD_BYTES].hex(),
    }
