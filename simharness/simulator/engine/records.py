"""The records that make up the output of a run: events, host snapshots and applied mutations (§3.2).

The engine passes each record to the evaluator, which judges assertions, and to a sink such as the
writer of the bundle (the files saved for a run).
"""

from typing import Any, Final

import msgspec

from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.hosts.host import Wire
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.mutations import Mutation, as_table
from simharness.simulator.scenario.scenario import Scenario

CALL_INTERRUPTED: Final = "CallInterrupted"
"""The event kind for a host that a disk fault crashed in the middle of a call."""
HOST_HALTED: Final = "HostHalted"
"""The event kind for a host that has returned `Halt`, unless its kind sets `records_halt`."""
OPERATION: Final = "Operation"
"""The start or the end of an operation. The engine records those of commands, and hosts record their own."""
COMMAND_ID: Final = "command "
"""The prefix of the operation id that the engine gives to a command."""
ENGINE_EVENTS: Final = (
    "CacheStateChange",
    CALL_INTERRUPTED,
    "Delivered",
    "DialOutcome",
    "DialStart",
    "DiskFault",
    "DropOnDelivery",
    "DropOnSend",
    FILE_CORRUPTED,
    HOST_HALTED,
    "MessageSent",
    "Mutation",
    "RelayDequeue",
    "RelayDrop",
    "RelayEnqueue",
    "SendFailed",
)
"""The event kinds that the simulator records by itself."""


class EventRecord(msgspec.Struct, gc=False):
    """One event, which becomes a line of `events.ndjson`."""

    virtual_time_ns: int
    sequence: int
    """The order of emission in the run. It breaks ties between records of one instant, and is not saved."""
    host_id: str | None
    kind_tag: str
    """The source of the event: a host kind's tag, `engine` or `relay`."""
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
    """The index among the scenario's timed mutations, or -1 for any other, such as a triggered mutation."""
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
        """The event payload: kind, index, and the mutation as plain data."""
        return {"kind": "Mutation", "index": self.index, "mutation": as_table(self.mutation)}


Record = EventRecord | SnapshotRecord | MutationRecord


_HEAD_BYTES: Final = 20
"""The number of payload bytes in a `Delivered` event."""


def requested_events(scenario: Scenario) -> frozenset[str]:
    """Return which of `MessageSent` and `Delivered` the assertions may read. They are too frequent to record always."""
    return frozenset(
        event_kind
        for event_kind in ("MessageSent", "Delivered")
        if any(assertion.may_read(event_kind) for assertion in scenario.assertions)
    )


def left_to_engine(event_kinds: frozenset[str], kind: Kind) -> frozenset[str]:
    """Return the event kinds that the hosts of a kind do not record themselves."""
    return event_kinds.difference(kind.event_kinds or ())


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
