"""How a checker names a record."""

import msgspec


class EvidenceRef(msgspec.Struct, frozen=True, order=True, gc=False):
    """A record as evidence. References sort by time, then events before snapshots, then by host and key.

    `key` is the run-wide sequence of a record while running; afterwards the line of an event or the number of a snapshot.
    """

    at_ns: int
    host: str
    """The host of a snapshot; empty for an event."""
    key: int
