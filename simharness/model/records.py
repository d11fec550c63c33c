"""The records that the engine passes to the bundle writer and the live evaluator (§3.2)."""

from typing import Any, Final

from simharness.model.fields import Fields
from simharness.model.mutations import Mutation, as_table

CALL_INTERRUPTED: Final = "CallInterrupted"
"""A fault of its disk has crashed a host in the middle of a call (ruling M11)."""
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


class EventRecord(Fields):
    """One event line. `sequence` is the run-wide order of emission; it orders the lines of one instant and is not written."""

    virtual_time_ns: int
    sequence: int
    host_id: str | None
    kind_tag: str
    event: dict[str, Any]


class SnapshotRecord(Fields):
    """One host's snapshot: `snapshot` is the host's own JSON object."""

    virtual_time_ns: int
    sequence: int
    host_id: str
    kind_tag: str
    snapshot: bytes


class MutationRecord(Fields):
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
