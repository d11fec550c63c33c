"""The records that the engine passes to the bundle writer and the live evaluator (§3.2)."""

from typing import Any, Final

import msgspec

from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.mutations import Mutation, as_table
from simharness.simulator.scenario.scenario import Scenario

CALL_INTERRUPTED: Final = "CallInterrupted"
"""A fault of its disk has crashed a host in the middle of a call (ruling M11)."""
OPERATION: Final = "Operation"
"""The start or the end of an operation. The engine records those of commands, and hosts record their own."""
COMMAND_ID: Final = "command "
"""How the id of a command's operation begins."""
ENGINE_EVENTS: Final = (
    *(
        "CacheStateChange",
        CALL_INTERRUPTED,
        "Delivered",
        "DialOutcome",
        "DialStart",
        "DiskFault",
        "DropOnDelivery",
        "DropOnSend",
        "MessageSent",
    ),
    *("Mutation", "RelayDequeue", "RelayDrop", "RelayEnqueue", "SendFailed"),
)
"""The event kinds that hosts do not record: those of the engine, the network and mutations."""


class EventRecord(msgspec.Struct, gc=False):
    """One event line. `sequence` is the run-wide order of emission; it orders the lines of one instant and is not written."""

    virtual_time_ns: int
    sequence: int
    host_id: str | None
    kind_tag: str
    event: dict[str, Any]


class SnapshotRecord(msgspec.Struct, gc=False):
    """One host's snapshot: `snapshot` is the host's own JSON object."""

    virtual_time_ns: int
    sequence: int
    host_id: str
    kind_tag: str
    snapshot: bytes


class MutationRecord(msgspec.Struct, gc=False):
    """A mutation that was applied; it reads like an event with `kind_tag` "mutation" and no host."""

    virtual_time_ns: int
    sequence: int
    index: int
    """Its index in the scenario; -1 if it waited for an event."""
    mutation: Mutation

    @property
    def host_id(self) -> None:
        """A mutation belongs to no host."""
        return

    @property
    def kind_tag(self) -> str:
        """The tag of every mutation line."""
        return "mutation"

    @property
    def event(self) -> dict[str, Any]:
        """The event payload: kind, index, and the mutation as plain data (ruling B7)."""
        return {"kind": "Mutation", "index": self.index, "mutation": as_table(self.mutation)}


Record = EventRecord | SnapshotRecord | MutationRecord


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
