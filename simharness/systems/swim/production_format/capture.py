"""The value types of a run in the format of the real SWIM deployment ("production").

Both `archive.Archive` and `from_bundle.Simulated` return these types. Nodes are identified by their
*label*, which is the name of their directory in an archive.

Production's format has less detail than a simharness bundle. `Exact` and `ExactTime` carry the
missing values, so that an exported bundle can be read back. They are saved as JSON arrays, so the
order of their fields is part of the file format.
"""

from typing import Annotated, Any, NamedTuple

import msgspec

_Count = Annotated[int, msgspec.Meta(ge=0)]


class CaptureFacts(NamedTuple):
    """Facts about the whole run. Times are Unix milliseconds, or virtual milliseconds if the run was simulated. None if unknown."""

    run_id: str
    start_ms: int | None
    end_ms: int | None
    finalize_received: bool


class Exact(NamedTuple):
    """The details of a bundle's event that production's record has no fields for."""

    virtual_time_ns: _Count
    line: _Count
    """The event's line in the bundle's `events.ndjson`."""
    kind_tag: str
    """The source of the event, such as `swim`, `relay` or `engine`."""


class NodeEvent(NamedTuple):
    """An event record of one node."""

    label: str
    record: dict[str, Any]
    exact: Exact | None
    """None if no simulation recorded the event: the run was not simulated, or the export derived the record from others."""


class ExactTime(NamedTuple):
    """The details of a bundle's snapshot that production's snapshot has no fields for."""

    virtual_time_ns: _Count
    kind_tag: str


class NodeSnapshot(NamedTuple):
    """A snapshot of one node. `number` starts at 0."""

    label: str
    number: int
    document: dict[str, Any]
    exact: ExactTime | None
